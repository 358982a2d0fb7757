package ops

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/version"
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
// are, and Result.Errors names them. Realign skips messages that another client is reading; see
// Result.Shared. A message can lose its UserId; see Result.DroppedUserIDs.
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
	r, err := o.newPass(ctx, progress)
	if err != nil {
		return Result{}, err
	}
	_, end := o.beginAction(ctx, ActionRealign, "")
	err = r.run(ctx, func(s *session.Session) error { return r.republishAll(ctx, s) })
	end(r.result.Done, err)
	return r.result, err
}

// newPass returns a rescheduler that republishes messages into their own ladder.
func (o *Operator) newPass(ctx context.Context, progress func(Result)) (*rescheduler, error) {
	switch {
	case o.dryRun:
		return nil, errDryRunUnsupported
	case !o.client.Format.HasDueTimes:
		return nil, fmt.Errorf("%w: %s: messages of other programs do not say reliably when they are due", ladder.ErrInvalidConfig, o.client.Ladder)
	case o.client.Management == nil:
		return nil, fmt.Errorf("%w: the management URL is missing: only the management API shows the broker's time", ladder.ErrInvalidConfig)
	}
	margin, err := o.measureClockMargin(ctx)
	return &rescheduler{from: o, to: o, progress: progress, clockMargin: margin, pass: rand.Text()[:10]}, err
}

// A rescheduler republishes waiting messages, each with the rest of its delay.
type rescheduler struct {
	from, to      *Operator
	targetRoutes  *snapshot.Resolver // the target ladder's bindings; nil unless messages are moved
	pass          string             // begins the wire.HeaderPass of each copy; "" if messages are moved
	clockMargin   time.Duration
	progress      func(Result)
	publisher     *ladder.Publisher
	holdingQueues []string       // only those that exist on the broker
	usedLimit     *deliveryLimit // of a queue in which messages had to stay; can be nil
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

// republishAll goes through the levels, and then through the holding queues.
func (r *rescheduler) republishAll(ctx context.Context, s *session.Session) error {
	r.result.Kept, r.result.Errors, r.result.Shared = 0, nil, false
	if err := r.republishLevels(ctx, s); err != nil {
		return err
	}
	for _, name := range r.holdingQueues {
		if err := r.republishQueue(ctx, &reader.Level{Session: s, Queue: name}, noLevel); err != nil {
			return err
		}
	}
	return nil
}

// noLevel is the level of a message in a holding queue.
const noLevel = -1

// republishLevels goes from the highest level to the lowest, because messages only move down.
func (r *rescheduler) republishLevels(ctx context.Context, s *session.Session) error {
	levels := broker.LevelsOf(r.from.client.Ladder)
	transit := reader.Transit{Session: s, Levels: levels}
	for k, name := range slices.Backward(levels) {
		if r.pass != "" { // a move makes several passes instead
			if err := transit.Await(ctx, k); err != nil {
				return err
			}
		}
		if err := r.republishQueue(ctx, &reader.Level{Session: s, Queue: name}, k); err != nil {
			return err
		}
	}
	if transit.Unfinished {
		r.result.Unseen = append(r.result.Unseen, "not seen: any messages that were changing levels, because the levels kept growing: repeat this when they are calm")
	}
	return nil
}

// windowGracePeriod is how long an interrupted pass may take to finish its window of messages.
const windowGracePeriod = 10 * time.Second

// republishQueue republishes the messages of a queue, and puts back those that must stay.
func (r *rescheduler) republishQueue(ctx context.Context, queue *reader.Level, level int) error {
	limit, err := r.from.checkReadable(ctx, queue.Session, queue.Queue)
	if err != nil {
		return err
	}
	finishing, cancel := withGracePeriod(ctx, windowGracePeriod)
	defer cancel()
	r.result.Shared = r.result.Shared || queue.HasOtherReader(finishing)
	kept := r.result.Kept
	var failure error // of publishing, not of reading
	cursor := r.newCursor(queue, level)
	for found := true; found && err == nil && ctx.Err() == nil && cursor.remaining() > 0; {
		found, err = queue.Read(finishing, cursor.remaining(), func(batch []amqp.Delivery) error {
			failure = r.republishBatch(finishing, cursor, batch)
			return failure
		})
		if found && r.progress != nil {
			r.progress(r.result)
		}
	}
	requeueing, cancel := withGracePeriod(ctx, windowGracePeriod)
	defer cancel()
	err = cmp.Or(err, queue.Requeue(requeueing), ctx.Err())
	// This second look also waits until the queue has applied our acknowledgements.
	r.result.Shared = r.result.Shared || queue.Length > 0 && queue.HasOtherReader(requeueing)
	if limit != nil && (r.result.Kept > kept || failure != nil) {
		r.usedLimit = limit
		limit.warn(&r.result)
	}
	if failure != nil {
		return fmt.Errorf("ladder: republish the messages of %s: %w", queue.Queue, failure)
	}
	return r.from.explainReadError(ctx, queue.Queue, err)
}

// A cursor knows how far a level must be read to get all messages that it had at the start.
type cursor struct {
	*reader.Level
	level       int
	mark        string // the wire.HeaderPass of copies that were made from this level
	limit, read int
	// From RabbitMQ 4.3 on, copies and new messages overtake old messages with a lower priority.
	canOvertake, sawPriority bool
}

func (r *rescheduler) newCursor(queue *reader.Level, level int) *cursor {
	return &cursor{
		Level: queue, level: level, mark: r.pass + "." + strconv.Itoa(level), limit: r.from.maxMessages,
		canOvertake: r.from.client.Ladder.Config().QueueType == ladder.Quorum && version.AtLeast(queue.Session.Version(), 4, 3, 0),
	}
}

func (c *cursor) remaining() int {
	n := max(c.Length, 1)
	if c.canOvertake && c.sawPriority {
		n *= 2 // new messages may have been counted in place of old ones
	}
	if c.limit > 0 {
		n = min(n, c.limit)
	}
	return n - c.read
}

// admit counts a message. It returns false for a copy that has come back to its level, and must
// stay unacknowledged so that the messages behind it can be read.
func (c *cursor) admit(raw *amqp.Delivery) bool {
	if c.canOvertake && raw.Headers[wire.HeaderPass] == c.mark {
		return false
	}
	c.read++
	c.sawPriority = c.sawPriority || raw.Priority > 0
	return true
}

// republishBatch republishes messages of a level, and removes those that were confirmed.
func (r *rescheduler) republishBatch(ctx context.Context, queue *cursor, batch []amqp.Delivery) (failure error) {
	var outgoing []wire.Republished
	var isCopy []bool
	for _, raw := range batch {
		if !queue.admit(&raw) {
			continue
		}
		mark, _ := raw.Headers[wire.HeaderPass].(string)
		copied := r.pass != "" && strings.HasPrefix(mark, r.pass)
		next, err := r.prepare(queue.level, raw)
		switch {
		case errors.Is(err, errAboutToExpire):
			r.result.Kept++
		case err != nil:
			r.result.addError(fmt.Errorf("%s: %w", wire.DescribeMessage(raw.MessageId), err))
		default:
			if r.pass != "" {
				next.Delivery.Headers[wire.HeaderPass] = queue.mark
			}
			outgoing, isCopy = append(outgoing, next), append(isCopy, copied)
		}
	}
	for i, err := range broker.Internals.Republish(ctx, r.publisher, outgoing) {
		switch m := &outgoing[i]; {
		case err == nil:
			if queue.Remove(m.Delivery); !isCopy[i] {
				r.result.addDone(m)
			}
		case isMessageError(err):
			r.result.addError(describeUnsent(m, err))
		default:
			failure = err // the next batch would fail too
		}
	}
	return failure
}
