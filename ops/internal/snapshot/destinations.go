package snapshot

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/topic"
)

func readDestinations(ctx context.Context, client *broker.Client, s *Snapshot) error {
	if err := readEntries(ctx, client, s); err != nil {
		return err
	}
	var bindings []management.Binding
	for _, w := range s.DeliveryBindings(client.Ladder) {
		bindings = append(bindings, w.Binding)
	}
	if client.Format.ViaExchanges {
		for _, b := range s.Bindings[client.Ladder.DeliveryExchange()] {
			if _, seen := s.Bindings[b.Destination]; seen || b.DestinationType != "exchange" {
				continue
			}
			found, onward, err := fetchExchange(ctx, client, b.Destination)
			if err != nil {
				return err
			}
			s.Exchange[b.Destination] = found
			s.Bindings[b.Destination] = onward
			bindings = append(bindings, onward...)
		}
	}
	names := map[string]bool{}
	for _, b := range bindings {
		if _, seen := s.Queue[b.Destination]; b.DestinationType == "queue" && !seen {
			names[b.Destination] = true
		}
	}
	return readQueues(ctx, client, s, slices.Collect(maps.Keys(names)))
}

// fetchExchange returns an exchange and its outgoing bindings. A missing exchange is not an error.
func fetchExchange(ctx context.Context, client *broker.Client, name string) (e management.Exchange, onward []management.Binding, err error) {
	if e, err = client.Management.Exchange(ctx, client.VHost, name); err == nil {
		onward, err = client.Management.BindingsFrom(ctx, client.VHost, name)
	}
	if errors.Is(err, management.ErrNotFound) {
		err = nil
	}
	return e, onward, err
}

// isBoundFunc returns a function that reports whether any of the bindings leads to a given queue,
// directly or through that queue's splitter or entry queue.
func isBoundFunc(ladderName string, bindings []management.Binding) func(queue string) bool {
	bound := map[string]bool{}
	for _, b := range bindings {
		if names, ok := entryOfBinding(ladderName, b); ok {
			bound[names.Queue()] = true
		} else if b.DestinationType == "queue" {
			bound[b.Destination] = true
		}
	}
	return func(queue string) bool { return bound[queue] || bound[entry.Of(ladderName, queue).Queue()] }
}

// A DeliveryBinding is a binding of the delivery exchange. If the binding leads to the splitter or
// the entry queue in front of a user's queue, Destination names the user's queue instead.
type DeliveryBinding struct {
	management.Binding
	Route route.Route
}

// UsesEntry reports whether delayed messages pass through the queue's own entry queue.
func (b DeliveryBinding) UsesEntry() bool { return b.Route == route.Split || b.IsIsolated() }

// IsIsolated reports whether undelayed messages pass through the queue's entry queue too.
func (b DeliveryBinding) IsIsolated() bool {
	return b.Route == route.Isolated || b.Route == route.EntryOnly
}

// DeliveryBindings returns the bindings of the delivery exchange. It omits each entry queue's
// internal binding for retries. If an entry queue leads to no queue, all bindings to it and to its
// splitter are omitted.
func (s *Snapshot) DeliveryBindings(l *ladder.Ladder) (all []DeliveryBinding) {
	for _, b := range s.Bindings[l.DeliveryExchange()] {
		names, toEntry := entryOfBinding(l.String(), b)
		switch {
		case isShared(l.String(), b):
			all = append(all, DeliveryBinding{b, route.Shared})
		case !toEntry:
			all = append(all, DeliveryBinding{b, route.Direct})
		case s.BoundTarget(names) != "" && !slices.Equal(topic.WordsOf(b.Key), topic.KeyWords(l, names.Address())):
			taken := s.routeOf(l, names, b)
			b.Destination = s.BoundTarget(names)
			b.DestinationType = "queue"
			all = append(all, DeliveryBinding{b, taken})
		}
	}
	return all
}

// DirectQueues returns the sorted names of the queues that get delayed messages without an entry
// queue in between. If a queue has an entry queue, a direct binding for retries does not count,
// because new retries use the entry queue. A queue behind the shared entry queue gets its own entry
// queue at its first retry.
func DirectQueues(l *ladder.Ladder, s *Snapshot) (queues []string) {
	exchanges := map[string]bool{}
	shared := s.BehindSharedEntry(l)
	hasEntry := func(queue string) bool { return s.BoundTarget(entry.Of(l.String(), queue)) != "" }
	for _, w := range s.DeliveryBindings(l) {
		switch {
		case w.DestinationType != "queue":
			exchanges[w.Destination] = true
		case w.Route != route.Direct:
		case shared[w.Destination] && IsRetryKey(l, w.Key):
		case IsRetryKey(l, w.Key) && hasEntry(w.Destination):
		default:
			queues = append(queues, w.Destination)
		}
	}
	for name := range exchanges {
		for _, b := range s.Bindings[name] {
			if b.DestinationType == "queue" {
				queues = append(queues, b.Destination)
			}
		}
	}
	slices.Sort(queues)
	return slices.Compact(queues)
}

// IsRetryKey reports whether a binding key routes retries back to a queue.
func IsRetryKey(l *ladder.Ladder, key string) bool {
	words, ok := topic.DestinationIn(l, topic.WordsOf(key))
	return ok && entry.IsRetry(strings.Join(words, "."))
}
