package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/change"
	"github.com/rabbitladder/ladder/ops/internal/reader"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

// Realign republishes each waiting message with the rest of its delay. Call Realign after an
// outage. Otherwise, messages that should have changed levels during the outage are late, by up to
// the length of the outage. Realign calls progress, if not nil, after each batch.
//
// Publishers and consumers can keep running. Interruptions and clocks are handled as in
// [Operator.Move]. Messages whose header ladder-not-before is missing or impossible stay as they
// are, and Result.Errors names them. Result.Done counts a message again if it lands in a lower
// level that Realign has yet to read. Realign skips messages that another client is reading; see
// Result.Shared.
//
// Realign also repairs a blocked holding queue, by sending its ready messages through the levels.
// If such a message is past its ladder-not-before, the publisher's clock may be behind. The message
// then waits for its whole delay again, so that it cannot be early. The exception is a delay that
// exceeds the time since ladder-not-before by more than [Config].Allowance. That message stays
// until it expires, and Result.Errors names it. The due messages behind it are delivered either
// way.
//
// Realign needs a ladder of this library's own format, and the management API to compare clocks.
func (o *Operator) Realign(ctx context.Context, progress func(Result)) (Result, error) {
	if o.dryRun {
		return Result{}, errDryRunUnsupported
	}
	if !o.client.Format.HasDueTimes {
		return Result{}, fmt.Errorf("%w: %s: messages of other programs do not say reliably when they are due", ladder.ErrInvalidConfig, o.client.Ladder)
	}
	if o.client.Management == nil {
		return Result{}, fmt.Errorf("%w: the management URL is missing: only the management API shows the broker's time", ladder.ErrInvalidConfig)
	}
	if err := o.requireSameClock(ctx); err != nil {
		return Result{}, err
	}
	_, end := o.beginAction(ctx, ActionRealign, "")
	r := &rescheduler{from: o, to: o, progress: progress}
	err := r.run(ctx, func(s *session.Session) error { return r.republishAll(ctx, s) })
	end(r.result.Done, err)
	return r.result, err
}

// A rescheduler republishes waiting messages, each with the rest of its delay.
type rescheduler struct {
	from, to      *Operator
	targetRoutes  *snapshot.Resolver // the target ladder's bindings; nil for Realign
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
	return r.from.client.WithSession(ctx, func(s *session.Session) error {
		// Make sure that the broker receives all acknowledgements.
		defer session.Linger(context.WithoutCancel(ctx), s.Channel)
		return f(s)
	})
}

// republishAll goes through the levels from the highest to the lowest, because messages only move
// down. Then it goes through the holding queues.
func (r *rescheduler) republishAll(ctx context.Context, s *session.Session) error {
	r.result.Kept, r.result.Errors, r.result.Shared = 0, nil, false
	read := func(name string, level int) error {
		return r.from.readQueueInSession(ctx, s, name, func(queue *reader.Reader) error {
			finishing, cancel := withGracePeriod(ctx)
			defer cancel()
			return queue.Batches(finishing, func(batch []amqp.Delivery) error {
				if err := ctx.Err(); err != nil {
					return err
				}
				return cmp.Or(r.republishBatch(finishing, queue, level, batch), ctx.Err())
			})
		})
	}
	for k := r.from.client.Ladder.Config().Levels - 1; k >= 0; k-- {
		// A quorum queue counts any reader with unacknowledged messages as a consumer.
		state, _, _ := broker.DeclarePassively(ctx, s, r.from.client.Ladder.Level(k)) // read reports errors
		r.result.Shared = r.result.Shared || state.Consumers > 0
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
			r.result.addError(fmt.Errorf("%s: %w", wire.DescribeMessage(raw.MessageId), err))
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
