package snapshot

import (
	"context"
	"maps"
	"slices"

	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// This file finds the splitters and presence exchanges that have outlived their queue, because a
// cut connection has left a guard; see [route.Guard].

// presencesAmong returns the presence exchanges in a list of exchanges, by their queue.
func presencesAmong(ladderName string, exchanges []string) map[entry.Names]string {
	presences := map[entry.Names]string{}
	for _, name := range exchanges {
		if names, ok := entry.ParsePresence(ladderName, name); ok {
			presences[names] = name
		}
	}
	return presences
}

// readLeftGuards fills s.Leftovers.Guards. It takes the presence exchanges whose queue is gone, and
// needs s.Leftovers.Entries.
func readLeftGuards(ctx context.Context, client *broker.Client, s *Snapshot, withoutQueue map[entry.Names]string) error {
	exchanges := slices.Collect(maps.Values(withoutQueue))
	for _, e := range s.Leftovers.Entries {
		if slices.Contains(e.Exchanges, e.Names.Splitter()) {
			exchanges = append(exchanges, e.Names.Splitter())
		}
	}
	found, err := fetchBindingsFrom(ctx, client, exchanges)
	isOther := func(b management.Binding) bool { return !route.IsGuardKey(b.Key) }
	s.Leftovers.Guards = map[string][]management.Binding{}
	for _, name := range exchanges {
		if bindings := found[name]; len(bindings) > 0 && !slices.ContainsFunc(bindings, isOther) {
			s.Leftovers.Guards[name] = bindings
		}
	}
	return err
}
