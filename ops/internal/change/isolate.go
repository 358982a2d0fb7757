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

// An Isolation isolates queues, or ends their isolation. An isolated queue's splitter lacks the
// bindings for undelayed messages, so one bind or unbind switches a destination.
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
	b := broker.Internals.NewBinder(i.Ladder, queue, i.Logger)
	if err := b.Bind(ctx, i.Session, nil); err != nil {
		return err
	}
	if refusal := b.Refusal(); refusal != nil {
		return refusal
	}
	if err := i.bindToSplitter(ctx, b, bindings); err != nil {
		return err
	}
	if err := names.Isolated().Set(ctx, i.Session); err != nil {
		return err
	}
	b.ExpectIsolated()
	return i.bindToSplitter(ctx, b, bindings)
}

// End lets a queue's undelayed messages go straight to the queue again.
func (i Isolation) End(ctx context.Context, queue string) error {
	names := entry.Of(i.Ladder.String(), queue)
	b := broker.Internals.NewBinder(i.Ladder, queue, i.Logger)
	toEntry := i.bindingsTo(ladder.ToQueue, names.Queue())
	if len(toEntry) > 0 { // only the plan for an isolated queue removes these bindings
		if err := i.Begin(ctx, queue); err != nil {
			return err
		}
	}
	bindings := slices.Concat(toEntry, i.bindingsTo(ladder.ToExchange, names.Splitter()))
	b.ExpectIsolated()
	if err := i.bindToSplitter(ctx, b, bindings); err != nil { // a user who is refused must not clear the mark
		return err
	}
	if err := names.Isolated().Clear(ctx, i.Session); err != nil {
		return err
	}
	return i.bindToSplitter(ctx, broker.Internals.NewBinder(i.Ladder, queue, i.Logger), bindings)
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

// bindToSplitter gives the bindings' keys the route that the mark asks for. Unlike a consumer, it
// returns an error if the broker refuses the splitter.
func (i Isolation) bindToSplitter(ctx context.Context, b *binder.Binder, bindings []management.Binding) error {
	var keys []string
	for _, binding := range bindings {
		keys = append(keys, binding.Key)
	}
	slices.Sort(keys)
	if err := b.BindKeys(ctx, i.Session, slices.Compact(keys)); err != nil {
		return err
	}
	return b.Refusal()
}
