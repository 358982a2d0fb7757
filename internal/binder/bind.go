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
func (in *Binder) Bind(ctx context.Context, on *session.Session, destinations []string) error {
	return in.bind(ctx, on, destinations, in.bindEntry)
}

func (in *Binder) bind(ctx context.Context, on *session.Session, destinations []string, bindEntry func(context.Context, *session.Session) error) error {
	direct, movable := in.divide(destinations)
	// Earlier versions need the RetryDestination. Binding it fails if the ladder was removed, or if
	// the user may not bind the queue. An entry would then lead nowhere.
	err := in.bindEach(ctx, on, in.queue, direct)
	if err != nil && !errors.Is(err, session.ErrAccessRefused) {
		return err
	}
	if err == nil && in.hasEntries() && !in.deferred.Load() {
		if err := bindEntry(ctx, on); err != nil {
			return err
		}
	}
	return errors.Join(err, in.bindDestinations(ctx, on, movable))
}

// divide returns the destinations that always lead to the queue itself, and those that follow the marks.
func (in *Binder) divide(destinations []string) (direct, movable []string) {
	direct = []string{in.ladder.RetryDestination(in.queue)}
	for _, destination := range destinations {
		switch {
		case !in.hasEntries() || entry.IsRetry(destination) && destination != in.address:
			direct = append(direct, destination)
		case destination != in.address:
			movable = append(movable, destination)
		}
	}
	return direct, movable
}

// bindEntry declares the entry with its bindings, unless the broker has refused that before.
func (in *Binder) bindEntry(ctx context.Context, on *session.Session) error {
	if in.refused.Load() {
		return nil
	}
	err := in.declareEntry(ctx, on)
	if errors.Is(err, session.ErrMissing) {
		return err
	}
	return in.note(err)
}

// bindDestinations binds destinations to the queue or to its entry. If an operator has switched
// between the two meanwhile, it corrects its bindings. Otherwise it never unbinds: a call that
// stalls during a switch would remove the only binding.
func (in *Binder) bindDestinations(ctx context.Context, on *session.Session, destinations []string) error {
	if len(destinations) == 0 {
		return nil
	}
	l, asked := in.ladder, time.Now()
	isolated, err := in.isIsolated(ctx, on)
	if errors.Is(err, session.ErrAccessRefused) {
		_ = in.note(err) // operators must see a consumer that binds directly
		return in.bindEach(ctx, on, in.queue, destinations)
	}
	for switched := false; err == nil; switched = true {
		to, other := in.queue, in.names.Queue()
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
		} else if failed = in.bindEach(ctx, on, to, destinations); failed == nil && since(asked) < entry.BindingTime/4 {
			return nil // an operator who has begun meanwhile is still waiting, and will find the bindings
		}
		before := isolated
		if isolated, err = in.isIsolated(ctx, on); err == nil && isolated == before {
			return failed
		}
	}
	return err
}

// since is time.Since, but also counts the time for which the machine was suspended.
func since(t time.Time) time.Duration { return max(time.Since(t), time.Since(t.Round(0))) }

// Unbind removes destinations from the queue and from its entry.
func (in *Binder) Unbind(ctx context.Context, on *session.Session, destinations []string) error {
	isolated, err := in.isIsolated(ctx, on) // it waits for a switch, which would restore them
	if err != nil {
		return err
	}
	entered := destinations
	if slices.Contains(destinations, in.ladder.RetryDestination(in.queue)) {
		entered = append(slices.Clone(destinations), in.address)
	}
	from := func(queue string, destinations []string) error {
		return on.Do(ctx, func(ch *amqp.Channel) error { return in.ladder.Unbind(ctx, ch, queue, destinations...) })
	}
	if err = from(in.names.Queue(), entered); !isolated && errors.Is(err, session.ErrAccessRefused) {
		err = nil
	}
	return cmp.Or(from(in.queue, destinations), err)
}

// ErrSwitching means that destinations were not bound, because an operator is moving them.
var ErrSwitching = errors.New("`ladder isolate` is running: if it was interrupted, run it again")

// isIsolated reports whether the destinations lead to the entry. It waits some seconds for an
// operator who is changing that.
func (in *Binder) isIsolated(ctx context.Context, on *session.Session) (bool, error) {
	patience := 10 * time.Second
	if deadline, ok := ctx.Deadline(); ok {
		patience = min(patience, time.Until(deadline)/2)
	}
	began := time.Now()
	switching, isolated, err := in.lookAtMarks(ctx, on)
	for switching {
		if time.Since(began) > patience || await.Sleep(ctx, 100*time.Millisecond) != nil {
			return false, fmt.Errorf("ladder: the bindings of queue %s cannot change: %w", in.queue, ErrSwitching)
		}
		if switching, err = in.names.Switching().Exists(ctx, on, true); !switching && err == nil {
			isolated, err = in.names.Isolated().Exists(ctx, on, !in.isolated.Load())
		}
	}
	if err != nil {
		return false, err
	}
	in.isolated.Store(isolated)
	in.looked.Store(true)
	if isolated && (in.refused.Load() || in.deferred.Load()) {
		// The mark of a new queue is set before the broker can refuse its entry, and can
		// outlast that queue.
		if err = in.LookForEntry(ctx, on); errors.Is(err, session.ErrMissing) {
			return false, in.names.Isolated().Clear(ctx, on)
		}
	}
	return isolated, err
}

// lookAtMarks returns both marks, in one round trip if they are as expected.
func (in *Binder) lookAtMarks(ctx context.Context, on *session.Session) (switching, isolated bool, err error) {
	expected := in.isolated.Load()
	switch err = on.Pipeline(ctx, in.names.Switching().Is(false), in.names.Isolated().Is(expected)); {
	case in.names.Isolated().Refuses(err, expected):
		return false, !expected, nil
	case !session.ChannelRefused(err):
		return false, expected, declare.During("look for exchange "+string(in.names.Switching()), err)
	}
	if switching, err = in.names.Switching().Exists(ctx, on, false); switching || err != nil {
		return switching, false, err
	}
	isolated, err = in.names.Isolated().Exists(ctx, on, expected)
	return false, isolated, err
}

// bindEach binds a queue, which is the consumer's or its entry. A destination that the broker refuses
// does not keep the others from being bound.
func (in *Binder) bindEach(ctx context.Context, on *session.Session, queue string, destinations []string) error {
	apart := func() error {
		return declare.ForEach(ctx, on, destinations, func(ch *amqp.Channel, destination string) error {
			return in.ladder.Bind(ctx, ch, queue, destination)
		})
	}
	requests := make([]session.Request, len(destinations))
	for i, destination := range destinations {
		key, err := in.ladder.BindingKey(destination)
		if err != nil {
			return apart()
		}
		requests[i] = declare.Binding(in.ladder.DeliveryExchange(), key, queue)
	}
	return declare.Together(ctx, on, "bind queue "+queue, requests, apart)
}
