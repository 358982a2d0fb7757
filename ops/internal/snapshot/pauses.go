package snapshot

import (
	"context"
	"regexp"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/text/jsontime"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// A Pause describes a queue whose consumers an operator has paused. If the pause's marker has no
// arguments, only Queue is filled.
type Pause struct {
	Queue        management.Queue // has no Name if the queue does not exist
	Since, Until time.Time        // Until is zero if the pause has no end
	By, Note     string
}

// listPauses returns the pauses, with Pause.Queue unset. Each pause is stored as a marker exchange.
// listPauses lists these exchanges, and then requests the bindings of each.
func listPauses(ctx context.Context, client *broker.Client, s *Snapshot) (map[entry.Names]Pause, error) {
	all := entry.Names{Ladder: client.Ladder.String()}
	pattern := broker.AnyPrefix(regexp.QuoteMeta(string(all.Paused())), regexp.QuoteMeta(all.PauseNote()))
	listed, err := client.Management.ExchangeArguments(ctx, client.VHost, pattern)
	if err != nil {
		return nil, err
	}
	pauses := map[entry.Names]Pause{}
	var markers []string
	for name, arguments := range listed {
		names, ok := entry.ParsePaused(all.Ladder, name)
		if !ok {
			continue
		}
		p := Pause{Since: timeArgument(arguments, entry.PausedSince)}
		p.By, _ = listed[names.PauseNote()][entry.PausedBy].(string)
		p.Note, _ = listed[names.PauseNote()][entry.PausedWhy].(string)
		pauses[names] = p
		markers = append(markers, name)
	}
	if err := readBindings(ctx, client, s, markers); err != nil {
		return nil, err
	}
	for names, p := range pauses {
		p.Until = endOfPause(names, s.Bindings[string(names.Paused())])
		pauses[names] = p
	}
	return pauses, nil
}

// endOfPause returns when a pause ends, or zero if it never does. A timed pause has an auto-delete
// marker exchange that is bound only to a timer queue. When that queue expires, the broker deletes
// the marker. If the marker has any other binding, the marker stays and the pause does not end.
func endOfPause(names entry.Names, bindings []management.Binding) time.Time {
	outlivesTimer := func(b management.Binding) bool { return b.Destination != names.PauseTimer() }
	if len(bindings) == 0 || slices.ContainsFunc(bindings, outlivesTimer) {
		return time.Time{}
	}
	return timeArgument(bindings[0].Arguments, entry.PausedUntil)
}

func timeArgument(arguments management.Definition, name string) time.Time {
	text, _ := arguments[name].(string)
	t, _ := time.Parse(time.RFC3339Nano, text)
	return jsontime.OrZero(t)
}
