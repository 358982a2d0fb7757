package ops

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/change"
	"github.com/rabbitladder/ladder/ops/internal/reader"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

// A rescheduler republishes waiting messages, each with the rest of its delay.
type rescheduler struct {
	from, to      *Operator
	targetRoutes  *snapshot.Reach // the target ladder's bindings; nil for Realign
	progress      func(Result)
	publisher     *ladder.Publisher
	holdingQueues []string // only those that exist on the broker
	result        Result
}

func (r *rescheduler) run(ctx context.Context, f func(*session.Session) error) (err error) {
	if r.holdingQueues, err = change.ExistingHolding(ctx, &r.from.client, r.from.client.Ladder.HoldingQueues()); err != nil {
		return err
	}
	if r.publisher, err = r.to.openPublisher(ctx); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.publisher.Close(context.WithoutCancel(ctx))) }() // even if the progress callback panics
	return r.from.client.Connected(ctx, func(s *session.Session) error {
		// Make sure that the broker receives all acknowledgements.
		defer session.Linger(context.WithoutCancel(ctx), s.Channel)
		return f(s)
	})
}

// republishAll goes through the levels from the highest to the lowest, because messages only move
// down. Then it goes through the holding queues.
func (r *rescheduler) republishAll(ctx context.Context, s *session.Session) error {
	r.result.Kept, r.result.Errors = 0, nil
	read := func(name string, level int) error {
		return r.from.readQueueInSession(ctx, s, name, func(queue *reader.Reader) error {
			return queue.Batches(ctx, func(batch []amqp.Delivery) error { return r.republishBatch(ctx, queue, level, batch) })
		})
	}
	for k := r.from.client.Ladder.Config().Levels - 1; k >= 0; k-- {
		if err := read(r.from.client.Ladder.Level(k), k); err != nil {
			return err
		}
	}
	for _, name := range r.holdingQueues {
		if err := read(name, noLevel); err != nil {
			return err
		}
	}
	return nil
}

// noLevel is the level of a message in a holding queue.
const noLevel = -1

// republishBatch republishes messages of a level, and acknowledges those that were confirmed.
func (r *rescheduler) republishBatch(ctx context.Context, queue *reader.Reader, level int, batch []amqp.Delivery) error {
	var outgoing []wire.Republished
	for _, raw := range batch {
		next, err := r.prepare(level, raw)
		if errors.Is(err, errAboutToExpire) {
			queue.Keep(raw)
			r.result.Kept++
			continue
		}
		if err != nil {
			queue.Keep(raw)
			r.result.addError(fmt.Errorf("%s: %w", wire.Named(raw.MessageId), err))
			continue
		}
		outgoing = append(outgoing, next)
	}
	failure := settleAll(queue, outgoing, broker.Internals.Republish(ctx, r.publisher, outgoing), &r.result, true)
	if r.progress != nil {
		r.progress(r.result)
	}
	return failure
}

// prepare returns the message to republish, with its due time. An error says why it must stay.
func (r *rescheduler) prepare(level int, raw amqp.Delivery) (wire.Republished, error) {
	l := r.from.client.Ladder
	units, destination, err := l.ParseKey(raw.RoutingKey)
	if err != nil {
		return wire.Republished{}, err
	}
	d := l.ParseDelivery(raw)
	if r.targetRoutes != nil {
		if destination, err = resolveDestination(r.targetRoutes, destination, d); err != nil {
			return wire.Republished{}, err
		}
	}
	now, unit := time.Now(), l.Config().Unit
	if level == noLevel {
		due, err := readyMessageDueTime(now, d.NotBefore, raw.Expiration, r.from.config.Allowance)
		return wire.Republished{Delivery: &d.Delivery, Way: wire.ThroughLadder, Destination: destination, NotBefore: due}, err
	}
	// At worst, the message still has to wait in this level and in all lower levels of its key.
	latest := now.Add(time.Duration(units&(1<<(level+1)-1)) * unit)
	// The header ladder-not-before can be missing, or wrong if a program sets it itself.
	isWrong := d.NotBefore.Before(now.AddDate(-1, 0, 0)) || d.NotBefore.After(latest.Add(time.Minute))
	switch {
	case isWrong && r.from == r.to:
		return wire.Republished{}, errInvalidNotBefore
	case isWrong:
		d.NotBefore = latest
	case !r.from.client.Format.Dated:
		// Another library's header can be stale, so wait at least for the remaining lower levels.
		if least := now.Add(time.Duration(units&(1<<level-1)) * unit); d.NotBefore.Before(least) {
			d.NotBefore = least
		}
	}
	return wire.Republished{Delivery: &d.Delivery, Way: wire.ThroughLadder, Destination: destination, NotBefore: d.NotBefore}, nil
}

var errInvalidNotBefore = errors.New("its header " + ladder.HeaderNotBefore + " is missing or impossible: it must be the time at which the message is due, in milliseconds since 1970")

// errAboutToExpire means that a held message has just become ready, and will leave by itself.
var errAboutToExpire = errors.New("it is about to leave its holding queue")

// readyMessageDueTime returns when a ready message of a holding queue is due. An error says why it
// must stay.
//
// The broker never delivers an expired message, so some of the message's TTL is left, but it does
// not say how much. Only waiting for the whole TTL again is certain not to be early.
func readyMessageDueTime(now, notBefore time.Time, expiration string, allowance time.Duration) (time.Time, error) {
	ms, err := strconv.ParseInt(expiration, 10, 64)
	expires, delay, overdue := err == nil, time.Duration(ms)*time.Millisecond, now.Sub(notBefore)
	isWrong := notBefore.Before(now.AddDate(-1, 0, 0)) || expires && -overdue > delay+time.Minute
	switch {
	case isWrong && !expires:
		return time.Time{}, errInvalidNotBefore
	case isWrong:
		return now.Add(delay), nil
	case !expires || overdue < -maxClockDifference: // the broker did not delay this message
		return notBefore, nil
	case overdue < 2*maxClockDifference:
		return time.Time{}, errAboutToExpire
	case delay-overdue > allowance:
		return time.Time{}, fmt.Errorf("it blocks its holding queue until it expires: its publisher's clock may be behind, "+
			"so a copy would have to wait all of %s again", delay.Round(time.Second))
	}
	return now.Add(delay), nil
}

// requireSameClock returns an error if this machine's clock and the broker's differ by two seconds
// or more. Messages would be early or late by the difference.
func (o *Operator) requireSameClock(ctx context.Context) error {
	ahead, err := o.client.Management.ClockDifference(ctx)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err != nil {
		return err
	}
	if ahead.Abs() < maxClockDifference {
		return nil
	}
	direction := "ahead of"
	if ahead < 0 {
		direction = "behind"
	}
	return fmt.Errorf("ladder: this machine's clock is about %s %s the broker's, which would make messages early or late: correct it, or use another machine",
		ahead.Abs().Round(time.Second), direction)
}

// maxClockDifference is how far this machine's clock may be from the broker's: one second, and half
// a second for the precision of the broker's time.
const maxClockDifference = 1500 * time.Millisecond
