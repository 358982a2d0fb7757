package change

import (
	"context"
	"fmt"
	"slices"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/binder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
	"github.com/rabbitladder/ladder/ops/internal/topic"
)

// An Isolation isolates queues, or ends their isolation.
type Isolation struct {
	*broker.Client
	Session  *session.Session
	Bindings []management.Binding // of the delivery exchange
}

// Begin isolates a queue. Keys that do not pass through the queue's splitter are moved there first.
func (i Isolation) Begin(ctx context.Context, queue string) error {
	names := entry.Of(i.Ladder.String(), queue)
	bindings := slices.Concat(
		i.bindingsTo(ladder.ToQueue, queue),
		i.bindingsTo(ladder.ToQueue, names.Queue()),
		i.bindingsTo(ladder.ToExchange, names.Presence()),
		i.bindingsTo(ladder.ToExchange, names.Splitter()))
	if err := i.checkMovable(queue, bindings); err != nil {
		return err
	}
	return i.newBinder(queue).Isolate(ctx, i.Session, keysOf(bindings))
}

// End lets a queue's undelayed messages go straight to the queue again.
func (i Isolation) End(ctx context.Context, queue string) error {
	names := entry.Of(i.Ladder.String(), queue)
	toEntry := i.bindingsTo(ladder.ToQueue, names.Queue())
	if len(toEntry) > 0 { // only the plan for an isolated queue removes these bindings
		if err := i.Begin(ctx, queue); err != nil {
			return err
		}
	}
	bindings := slices.Concat(toEntry, i.bindingsTo(ladder.ToExchange, names.Splitter()))
	return i.newBinder(queue).EndIsolation(ctx, i.Session, keysOf(bindings))
}

func (i Isolation) newBinder(queue string) *binder.Binder {
	return broker.Internals.NewBinder(i.Ladder, queue, nil, i.Logger)
}

// HasSplitter reports whether destinations are bound through a queue's splitter.
func (i Isolation) HasSplitter(queue string) bool {
	return len(i.bindingsTo(ladder.ToExchange, entry.Of(i.Ladder.String(), queue).Splitter())) > 0
}

// bindingsTo returns the bindings to a queue or exchange, except those for retries.
func (i Isolation) bindingsTo(kind ladder.BindingTarget, name string) (bindings []management.Binding) {
	for _, b := range i.Bindings {
		if b.DestinationType == string(kind) && b.Destination == name && !snapshot.IsRetryKey(i.Ladder, b.Key) {
			bindings = append(bindings, b)
		}
	}
	return bindings
}

func (i Isolation) checkMovable(queue string, bindings []management.Binding) error {
	retries := topic.KeyWords(i.Ladder, i.Ladder.RetryDestination(queue))
	for _, b := range bindings {
		if len(b.Arguments) > 0 {
			return fmt.Errorf("%w: binding key %q of queue %q has arguments: replace it with `ladder bind`",
				ladder.ErrInvalidDestination, b.Key, queue)
		}
		if topic.Overlap(topic.WordsOf(b.Key), retries) {
			return fmt.Errorf("%w: binding key %q also matches the retries of queue %q: replace it with `ladder bind`",
				ladder.ErrInvalidDestination, b.Key, queue)
		}
	}
	return nil
}

// keysOf returns the different keys of bindings.
func keysOf(bindings []management.Binding) (keys []string) {
	for _, b := range bindings {
		keys = append(keys, b.Key)
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}
