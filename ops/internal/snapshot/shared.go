package snapshot

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// A sharedRoute is one destination of a short-lived queue.
type sharedRoute struct{ presence, key string }

// FollowPresence takes the bindings of a ladder's delivery exchange, and makes those of short-lived
// queues name their queue. Such a queue is bound through its presence exchange and the shared entry
// queue, so its binding is replaced by the last one of that route. If there is none, the binding is
// a dead end.
func FollowPresence(ctx context.Context, client *broker.Client, ladderName string, all []management.Binding) (bindings, deadEnds []management.Binding, err error) {
	isPresence := func(b management.Binding) bool {
		_, ok := entry.ParsePresence(ladderName, b.Destination)
		return ok && b.DestinationType == "exchange"
	}
	if !slices.ContainsFunc(all, isPresence) {
		return all, nil, nil
	}
	output, err := client.Management.BindingsFrom(ctx, client.VHost, entry.SharedQueue(ladderName))
	if err != nil && !errors.Is(err, management.ErrNotFound) {
		return nil, nil, err
	}
	last := map[sharedRoute]management.Binding{}
	for _, b := range output {
		last[sharedRoute{entry.Of(ladderName, b.Destination).Presence(), b.Key}] = b
	}
	for _, b := range all {
		if !isPresence(b) {
			bindings = append(bindings, b)
		} else if end, ok := last[sharedRoute{b.Destination, b.Key}]; ok {
			bindings = append(bindings, end)
		} else {
			deadEnds = append(deadEnds, b)
		}
	}
	return bindings, deadEnds, nil
}

// isShared reports whether a binding from FollowPresence leads through the shared entry queue.
func isShared(ladderName string, b management.Binding) bool {
	return b.Source == entry.SharedQueue(ladderName)
}

// followDelivery applies FollowPresence to the delivery exchange's bindings in s.
func followDelivery(ctx context.Context, client *broker.Client, s *Snapshot) error {
	delivery := client.Ladder.DeliveryExchange()
	bindings, deadEnds, err := FollowPresence(ctx, client, client.Ladder.String(), s.Bindings[delivery])
	if s.Bindings[delivery] = bindings; err != nil || len(deadEnds) == 0 {
		return err
	}
	// Look again, because a queue that has left between the two requests is no dead end.
	again, err := client.Management.BindingsFrom(ctx, client.VHost, delivery)
	remains := map[sharedRoute]bool{}
	for _, b := range again {
		remains[sharedRoute{b.Destination, b.Key}] = true
	}
	s.Leftovers.DeadEnds = slices.DeleteFunc(deadEnds, func(b management.Binding) bool { return !remains[sharedRoute{b.Destination, b.Key}] })
	return err
}

// BehindSharedEntry returns the set of queues that are bound through the shared entry queue.
func (s *Snapshot) BehindSharedEntry(l *ladder.Ladder) map[string]bool {
	queues := map[string]bool{}
	for _, b := range s.Bindings[l.DeliveryExchange()] {
		if isShared(l.String(), b) {
			queues[b.Destination] = true
		}
	}
	return queues
}

// UsesSharedEntry reports whether messages are routed to the shared entry queue.
func (s *Snapshot) UsesSharedEntry(l *ladder.Ladder) bool {
	return len(s.Leftovers.DeadEnds)+len(s.BehindSharedEntry(l)) > 0
}

// readSharedEntry reads the shared entry queue and its exchanges, if the ladder uses them.
func readSharedEntry(ctx context.Context, client *broker.Client, s *Snapshot) error {
	if !s.UsesSharedEntry(client.Ladder) {
		return nil
	}
	name := entry.SharedQueue(client.Ladder.String())
	if err := readExchanges(ctx, client, s, broker.Internals.Routes(client.Ladder).SharedEntry().ExchangeNames()); err != nil {
		return err
	}
	return client.Concurrently(ReadQueueFuncs(ctx, client, s, new(sync.Mutex), []string{name}))
}

// readPresences reads the bindings of the presence exchanges. It skips those of exclusive queues,
// which can be very many, and whose routes last no longer than the programs that have made them.
func readPresences(ctx context.Context, client *broker.Client, s *Snapshot) error {
	var presences []string
	for queue := range s.BehindSharedEntry(client.Ladder) {
		if !s.Queue[queue].Exclusive {
			presences = append(presences, entry.Of(client.Ladder.String(), queue).Presence())
		}
	}
	return readBindings(ctx, client, s, presences)
}
