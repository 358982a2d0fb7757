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

// Bind routes the destinations, and the consumer's own retries, to the consumer's queue. Unless
// DeferEntry has postponed this step, Bind also declares the entry queue, a buffer in front of the
// consumer's queue. An "isolated" queue gets all its messages through that buffer, so its
// destinations are bound to the entry queue instead.
func (b *Binder) Bind(ctx context.Context, on *session.Session, destinations []string) error {
	return b.bind(ctx, on, destinations, b.bindEntry)
}

func (b *Binder) bind(ctx context.Context, on *session.Session, destinations []string, bindEntry func(context.Context, *session.Session) error) (err error) {
	defer func() {
		b.bindFailed.Store(err != nil)
		if err == nil {
			on.KnownBindings(b.names.Ladder).AddQueue(b.queue)
		}
	}()
	b.usesShared.Store(false)
	direct, movable := b.splitDestinations(destinations)
	// Bind the direct destinations first. They include RetryDestination, which waiting retries and
	// consumers without an entry queue need. A failure means that the ladder was removed, or that
	// the user lacks permission to bind the queue. In both cases an entry queue would be useless.
	err = b.bindEach(ctx, on, b.queue, direct)
	if err != nil && !errors.Is(err, session.ErrAccessRefused) {
		return err
	}
	if err == nil && !b.ladderHasEntries() && len(destinations) > 0 {
		b.warnBoundDirectly(errNoEntries)
	}
	if err == nil && b.ladderHasEntries() && !b.entryDeferred.Load() {
		if err := bindEntry(ctx, on); err != nil {
			return err
		}
	}
	return errors.Join(err, b.bindDestinations(ctx, on, movable))
}

// splitDestinations divides the destinations into two groups. Direct destinations are always bound
// to the consumer's queue. `ladder isolate` can rebind the movable ones to the entry queue.
func (b *Binder) splitDestinations(destinations []string) (direct, movable []string) {
	direct = []string{b.ladder.RetryDestination(b.queue)}
	for _, destination := range destinations {
		isEntry := destination == b.entryDestination
		switch {
		case !b.ladderHasEntries(), entry.IsRetry(destination) && !isEntry:
			direct = append(direct, destination)
		case !isEntry:
			movable = append(movable, destination)
		}
	}
	return direct, movable
}

func (b *Binder) bindEntry(ctx context.Context, on *session.Session) error {
	if b.entryRefused.Load() {
		return nil
	}
	err := b.entries.Declare(ctx, on)
	if errors.Is(err, session.ErrMissing) {
		return err
	}
	return b.recordEntryResult(err)
}

// bindDestinations binds destinations to the consumer's queue, or to the entry queue if the
// consumer's queue is isolated. If `ladder isolate` changes the isolation meanwhile, the new
// bindings are moved to the other queue.
//
// Otherwise a binding is removed only right after the one that replaces it. An unbind could reach
// the broker late, after the isolation has changed, and would then remove the only binding.
func (b *Binder) bindDestinations(ctx context.Context, on *session.Session, destinations []string) error {
	if len(destinations) == 0 {
		return nil
	}
	l := b.ladder
	asked := time.Now()
	isolated, err := b.isIsolated(ctx, on)
	if errors.Is(err, session.ErrAccessRefused) {
		// Record the refusal, so that operators can see that the consumer bypasses the entry queue.
		_ = b.recordEntryResult(err)
		b.warnBoundDirectly(err)
		return b.bindEach(ctx, on, b.queue, destinations)
	}
	// Even a consumer that stops must check the isolation again, or the queue could stay bound twice.
	completing := session.Uninterrupted(ctx)
	for switched := false; err == nil; switched = true {
		to, other := b.queue, b.names.Queue()
		if isolated {
			to, other = other, to
		}
		var failed error
		switch {
		case switched:
			failed = declare.ForEach(completing, on, destinations, func(ch *amqp.Channel, destination string) error {
				if err := l.Bind(ctx, ch, to, destination); err != nil {
					return err
				}
				return l.Unbind(ctx, ch, other, destination)
			})
		case isolated:
			failed = b.bindEach(ctx, on, to, destinations)
		default:
			failed = b.BindUnisolated(ctx, on, destinations)
		}
		if !switched && failed == nil && since(asked) < entry.BindingTime/4 {
			// Binding was quick, so the isolation needs no second check. A `ladder isolate` that
			// has just started waits for entry.BindingTime, and will then find these bindings.
			return nil
		}
		before := isolated
		if isolated, err = b.isIsolated(completing, on); err == nil && isolated == before {
			return failed
		}
	}
	return err
}

// since is time.Since, but also counts the time for which the machine was suspended.
func since(t time.Time) time.Duration { return max(time.Since(t), time.Since(t.Round(0))) }

// Unbind removes destinations from the queue and from its entry queue.
func (b *Binder) Unbind(ctx context.Context, on *session.Session, destinations []string) error {
	isolated, err := b.isIsolated(ctx, on) // waits for `ladder isolate`, which would restore the bindings
	if err != nil {
		return err
	}
	entryDestinations := destinations
	if slices.Contains(destinations, b.ladder.RetryDestination(b.queue)) {
		entryDestinations = append(slices.Clone(destinations), b.entryDestination)
	}
	from := func(queue string, destinations []string) error {
		return on.Do(ctx, func(ch *amqp.Channel) error { return b.ladder.Unbind(ctx, ch, queue, destinations...) })
	}
	if err = from(b.names.Queue(), entryDestinations); !isolated && errors.Is(err, session.ErrAccessRefused) {
		err = nil
	}
	return cmp.Or(from(b.queue, destinations), err)
}

// ErrSwitching means that bindings cannot change now, because `ladder isolate` is moving them.
var ErrSwitching = errors.New("`ladder isolate` is running: if it was interrupted, run it again")

// isIsolated reports whether the destinations must be bound to the entry queue. If `ladder isolate`
// is moving the bindings, isIsolated waits up to ten seconds for that command to finish.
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
		// A marker exchange says that the queue is isolated. If there is no entry queue, the marker
		// is stale and must go. This has two causes: declaring the entry queue can fail after the
		// marker was set, and the marker survives the deletion of the consumer's queue.
		if err = b.CheckEntryExists(ctx, on); errors.Is(err, session.ErrMissing) {
			return false, b.names.Isolated().Clear(ctx, on)
		}
	}
	return isolated, err
}

// readMarks checks whether two marker exchanges exist. One means that `ladder isolate` is moving
// the bindings, the other that the queue is isolated. If nothing has changed since the last check,
// readMarks takes one round trip.
func (b *Binder) readMarks(ctx context.Context, on *session.Session) (switching, isolated bool, err error) {
	expected := b.isolated.Load()
	switch err = on.Pipeline(ctx, b.names.Switching().Is(false), b.names.Isolated().Is(expected)); {
	case b.names.Isolated().Refuses(err, expected):
		return false, !expected, nil
	case !session.ChannelRefused(err):
		return false, expected, declare.WrapError("look for exchange "+string(b.names.Switching()), err)
	}
	if switching, err = b.names.Switching().Exists(ctx, on, false); switching || err != nil {
		return switching, false, err
	}
	isolated, err = b.names.Isolated().Exists(ctx, on, expected)
	return false, isolated, err
}

// bindEach binds destinations to a queue. If the broker refuses one, the others are still bound.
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
		requests[i] = declare.BindRequest(b.ladder.DeliveryExchange(), key, queue)
	}
	return declare.Batch(ctx, on, "bind queue "+queue, requests, oneByOne)
}

// SetBindErr stores the result of binding the queue. It logs only the first of consecutive errors.
func (b *Binder) SetBindErr(err error) {
	b.mu.Lock()
	isFirst := err != nil && b.bindErr == nil
	b.bindErr = err
	b.mu.Unlock()
	if isFirst {
		b.logger.Error("ladder: binding the queue failed, messages without a binding are parked",
			b.hints.Attributes(err, "queue", b.queue, "error", err)...)
	}
}

// BindErr returns why the last attempt to bind the queue failed, or nil.
func (b *Binder) BindErr() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.bindErr
}
