package binder

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/session"
)

// Bind declares the entry unless it is deferred, and binds the retries and the destinations.
func (b *Binder) Bind(ctx context.Context, on *session.Session, destinations []string) error {
	return b.bind(ctx, on, destinations, b.bindEntry)
}

func (b *Binder) bind(ctx context.Context, on *session.Session, destinations []string, bindEntry func(context.Context, *session.Session) error) error {
	direct, movable := b.splitDestinations(destinations)
	// Earlier versions need the RetryDestination. Binding it fails if the ladder was removed, or if
	// the user may not bind the queue. An entry would then lead nowhere.
	err := b.bindEach(ctx, on, b.queue, direct)
	if err != nil && !errors.Is(err, session.ErrAccessRefused) {
		return err
	}
	if err == nil && b.ladderHasEntries() && !b.entryDeferred.Load() {
		if err := bindEntry(ctx, on); err != nil {
			return err
		}
	}
	return errors.Join(err, b.bindDestinations(ctx, on, movable))
}

// splitDestinations returns the destinations that always lead to the queue itself, and those that follow the marks.
func (b *Binder) splitDestinations(destinations []string) (direct, movable []string) {
	direct = []string{b.ladder.RetryDestination(b.queue)}
	for _, destination := range destinations {
		switch {
		case !b.ladderHasEntries() || entry.IsRetry(destination) && destination != b.entryDestination:
			direct = append(direct, destination)
		case destination != b.entryDestination:
			movable = append(movable, destination)
		}
	}
	return direct, movable
}

// bindEntry declares the entry with its bindings, unless the broker has refused that before.
func (b *Binder) bindEntry(ctx context.Context, on *session.Session) error {
	if b.entryRefused.Load() {
		return nil
	}
	err := b.declareEntry(ctx, on)
	if errors.Is(err, session.ErrMissing) {
		return err
	}
	return b.recordEntryResult(err)
}

// bindDestinations binds destinations to the queue or to its entry. If an operator has switched
// between the two meanwhile, it corrects its bindings. Otherwise it never unbinds: a call that
// stalls during a switch would remove the only binding.
func (b *Binder) bindDestinations(ctx context.Context, on *session.Session, destinations []string) error {
	if len(destinations) == 0 {
		return nil
	}
	l, asked := b.ladder, time.Now()
	isolated, err := b.isIsolated(ctx, on)
	if errors.Is(err, session.ErrAccessRefused) {
		_ = b.recordEntryResult(err) // operators must see a consumer that binds directly
		return b.bindEach(ctx, on, b.queue, destinations)
	}
	for switched := false; err == nil; switched = true {
		to, other := b.queue, b.names.Queue()
		if isolated {
			to, other = other, to
		}
		var failed error
		if switched {
			failed = declare.ForEach(ctx, on, destinations, func(ch *amqp.Channel, destination string) error {
				if err := l.Bind(ctx, ch, to, destination); err != nil {
					return err
				}
				return l.Unbind(ctx, ch, other, destination)
			})
		} else if failed = b.bindEach(ctx, on, to, destinations); failed == nil && since(asked) < entry.BindingTime/4 {
			return nil // an operator who has begun meanwhile is still waiting, and will find the bindings
		}
		before := isolated
		if isolated, err = b.isIsolated(ctx, on); err == nil && isolated == before {
			return failed
		}
	}
	return err
}

// since is time.Since, but also counts the time for which the machine was suspended.
func since(t time.Time) time.Duration { return max(time.Since(t), time.Since(t.Round(0))) }

// Unbind removes destinations from the queue and from its entry.
func (b *Binder) Unbind(ctx context.Context, on *session.Session, destinations []string) error {
	isolated, err := b.isIsolated(ctx, on) // it waits for a switch, which would restore them
	if err != nil {
		return err
	}
	entered := destinations
	if slices.Contains(destinations, b.ladder.RetryDestination(b.queue)) {
		entered = append(slices.Clone(destinations), b.entryDestination)
	}
	from := func(queue string, destinations []string) error {
		return on.Do(ctx, func(ch *amqp.Channel) error { return b.ladder.Unbind(ctx, ch, queue, destinations...) })
	}
	if err = from(b.names.Queue(), entered); !isolated && errors.Is(err, session.ErrAccessRefused) {
		err = nil
	}
	return cmp.Or(from(b.queue, destinations), err)
}

// ErrSwitching means that destinations were not bound, because an operator is moving them.
var ErrSwitching = errors.New("`ladder isolate` is running: if it was interrupted, run it again")

// isIsolated reports whether the destinations lead to the entry. It waits some seconds for an
// operator who is changing that.
func (b *Binder) isIsolated(ctx context.Context, on *session.Session) (bool, error) {
	maxWait := 10 * time.Second
	if deadline, ok := ctx.Deadline(); ok {
		maxWait = min(maxWait, time.Until(deadline)/2)
	}
	began := time.Now()
	switching, isolated, err := b.readMarks(ctx, on)
	for switching {
		if time.Since(began) > maxWait || await.Sleep(ctx, 100*time.Millisecond) != nil {
			return false, fmt.Errorf("ladder: the bindings of queue %s cannot change: %w", b.queue, ErrSwitching)
		}
		if switching, err = b.names.Switching().Exists(ctx, on, true); !switching && err == nil {
			isolated, err = b.names.Isolated().Exists(ctx, on, !b.isolated.Load())
		}
	}
	if err != nil {
		return false, err
	}
	b.isolated.Store(isolated)
	b.isolatedKnown.Store(true)
	if isolated && (b.entryRefused.Load() || b.entryDeferred.Load()) {
		// The mark of a new queue is set before the broker can refuse its entry, and can
		// outlast that queue.
		if err = b.LookForEntry(ctx, on); errors.Is(err, session.ErrMissing) {
			return false, b.names.Isolated().Clear(ctx, on)
		}
	}
	return isolated, err
}

// readMarks returns both marks, in one round trip if they are as expected.
func (b *Binder) readMarks(ctx context.Context, on *session.Session) (switching, isolated bool, err error) {
	expected := b.isolated.Load()
	switch err = on.Pipeline(ctx, b.names.Switching().Is(false), b.names.Isolated().Is(expected)); {
	case b.names.Isolated().Refuses(err, expected):
		return false, !expected, nil
	case !session.ChannelRefused(err):
		return false, expected, declare.During("look for exchange "+string(b.names.Switching()), err)
	}
	if switching, err = b.names.Switching().Exists(ctx, on, false); switching || err != nil {
		return switching, false, err
	}
	isolated, err = b.names.Isolated().Exists(ctx, on, expected)
	return false, isolated, err
}

// bindEach binds a queue, which is the consumer's or its entry. A destination that the broker refuses
// does not keep the others from being bound.
func (b *Binder) bindEach(ctx context.Context, on *session.Session, queue string, destinations []string) error {
	oneByOne := func() error {
		return declare.ForEach(ctx, on, destinations, func(ch *amqp.Channel, destination string) error {
			return b.ladder.Bind(ctx, ch, queue, destination)
		})
	}
	requests := make([]session.Request, len(destinations))
	for i, destination := range destinations {
		key, err := b.ladder.BindingKey(destination)
		if err != nil {
			return oneByOne()
		}
		requests[i] = declare.Binding(b.ladder.DeliveryExchange(), key, queue)
	}
	return declare.Together(ctx, on, "bind queue "+queue, requests, oneByOne)
}
