package snapshot

import (
	"context"
	"regexp"
	"slices"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// This file reads the exchanges in front of the entry queues. Package route shows how they are
// connected.

// splitterOf returns the names that an exchange belongs to, if it has the name of a splitter.
func splitterOf(ladderName, exchange string) (entry.Names, bool) {
	names, ok := entry.Owner(ladderName, exchange)
	return names, ok && exchange == names.Splitter()
}

// readSplitters reads the splitters, the inputs and the marks of isolation with one listing. The
// delivery exchange's bindings must have been read before, so that the listing has all objects that
// were declared for these bindings.
func readSplitters(ctx context.Context, client *broker.Client, s *Snapshot) error {
	all := entry.Names{Ladder: client.Ladder.String()}
	pattern := broker.AnyPrefix(regexp.QuoteMeta(all.Splitter()), regexp.QuoteMeta(all.Input()), regexp.QuoteMeta(string(all.Isolated())))
	exchanges, err := client.Management.Exchanges(ctx, client.VHost, pattern)
	if err != nil {
		return err
	}
	var unlisted []string
	for _, e := range exchanges {
		s.Exchange[e.Name] = e
		if names, ok := splitterOf(all.Ladder, e.Name); ok {
			s.Entries.Splitters = append(s.Entries.Splitters, names)
			if _, listed := s.Entries.Queues[names]; !listed {
				unlisted = append(unlisted, names.Queue())
			}
		}
	}
	s.Entries.IsolatesNew = s.isSet(entry.AllIsolated(all.Ladder))
	// A consumer may have declared its entry queue since the queues were listed.
	err = readQueues(ctx, client, s, unlisted)
	for _, names := range s.Entries.Splitters {
		if q, exists := s.Queue[names.Queue()]; exists {
			s.Entries.Queues[names] = q
		}
	}
	return err
}

func (s *Snapshot) isSet(mark entry.Mark) bool {
	_, exists := s.Exchange[string(mark)]
	return exists
}

// IsIsolated reports whether a queue has the mark of isolation.
func (s *Snapshot) IsIsolated(names entry.Names) bool { return s.isSet(names.Isolated()) }

// readSplitterBindings reads a splitter's outgoing bindings only if its queue's name is unknown, or if
// destinations also lead straight to the entry queue.
func readSplitterBindings(ctx context.Context, client *broker.Client, s *Snapshot) error {
	boundToEntry := map[string]bool{}
	for _, b := range s.DeliveryBindings(client.Ladder) {
		if b.Route == route.EntryOnly {
			boundToEntry[b.Destination] = true
		}
	}
	var splitters []string
	for _, names := range s.Entries.Splitters {
		if queue := s.ExpectedTarget(names); queue == "" || boundToEntry[queue] {
			splitters = append(splitters, names.Splitter())
		}
	}
	return readBindings(ctx, client, s, splitters)
}

// routeOf returns the route of a binding that leads to an entry queue or to its splitter.
func (s *Snapshot) routeOf(l *ladder.Ladder, names entry.Names, b management.Binding) route.Route {
	if b.DestinationType == "queue" {
		return route.EntryOnly
	}
	passesUndelayed := func(onward management.Binding) bool {
		return onward.Key == route.UndelayedKey(l.Config().Levels, b.Key)
	}
	if s.IsIsolated(names) && !slices.ContainsFunc(s.Bindings[names.Splitter()], passesUndelayed) {
		return route.Isolated
	}
	return route.Split
}
