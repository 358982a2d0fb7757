package ops

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/ops/internal/backpressure"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/change"
	"github.com/rabbitladder/ladder/ops/internal/reader"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

// A rescheduler republishes waiting messages, each with the rest of its delay.
type rescheduler struct {
	mode          passMode
	from, to      *Operator
	targetRoutes  *snapshot.Resolver // the target ladder's bindings; only for moving
	pass          string             // begins the wire.HeaderPass of each copy; not for moving
	scan          *levelScan         // only for scanning
	limiter       backpressure.Limiter
	clockMargin   time.Duration
	progress      func(Result)
	publisher     *ladder.Publisher
	holdingQueues []string       // only those that exist on the broker
	usedLimit     *deliveryLimit // of a queue in which messages had to stay; can be nil
	result        Result
}

// newPass returns a rescheduler that republishes messages into their own ladder.
func (o *Operator) newPass(ctx context.Context, mode passMode, progress func(Result)) (*rescheduler, error) {
	switch {
	case o.dryRun:
		return nil, errDryRunUnsupported
	case !o.client.Format.HasDueTimes:
		return nil, fmt.Errorf("%w: %s: messages of other programs do not say reliably when they are due", ladder.ErrInvalidConfig, o.client.Ladder)
	}
	margin, err := o.measureClockMargin(ctx)
	return &rescheduler{mode: mode, from: o, to: o, progress: progress, clockMargin: margin, pass: rand.Text()[:10]}, err
}

func (r *rescheduler) run(ctx context.Context, f func(*session.Session) error) (err error) {
	if r.mode != scanning { // a scan leaves holding queues alone
		if r.holdingQueues, err = change.ExistingHolding(ctx, &r.from.client, r.from.client.Ladder.HoldingQueues()); err != nil {
			return err
		}
	}
	if r.publisher, err = r.to.openPublisher(ctx); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.publisher.Close(context.WithoutCancel(ctx))) }() // even if the progress callback panics
	return r.from.client.WithSession(ctx, func(s *session.Session) error {
		// Make sure that the broker receives all acknowledgements.
		defer session.Linger(context.WithoutCancel(ctx), s.Channel)
		if err := r.lock(ctx, s); err != nil {
			return err
		}
		return f(s)
	})
}

// lock keeps other passes out until s is closed. They would move messages behind the back of a
// scan, and don't count as readers between their windows. A scan fails without the lock. Realigning
// and moving wait for it, and go on without it if they lack the permission.
func (r *rescheduler) lock(ctx context.Context, s *session.Session) error {
	name := r.from.client.Ladder.String() + ".scan-lock"
	for attempt := 0; r.from.client.Format.HasDueTimes; attempt++ {
		err := s.Do(ctx, func(ch *amqp.Channel) error {
			_, err := ch.QueueDeclare(name, false, false, true, false, amqp.Table{"x-queue-type": "classic"})
			return err
		})
		refusal, refused := broker.AsRefusal(err)
		switch locked := refused && refusal.Code == amqp.ResourceLocked; {
		case err == nil || refused && !locked && r.mode != scanning:
			return nil
		case !locked:
			return broker.WrapError(ctx, "declare queue "+name, session.Explain(err))
		case r.mode == scanning:
			return fmt.Errorf("%w: try again when the other scan, stop, realignment or move has ended", ErrOtherReader)
		case attempt == 0:
			r.from.client.Logger.WarnContext(ctx, "ladder: waiting until another operator has read the levels", "lock", name)
		}
		if err := await.Sleep(ctx, time.Second); err != nil {
			return err
		}
	}
	return nil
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
	transit := reader.Transit{Client: &r.from.client, Session: s, Levels: levels}
	for k, name := range slices.Backward(levels) {
		if r.mode != moving { // a move makes several passes instead
			if err := transit.Await(ctx, k); err != nil {
				return err
			}
		}
		if err := r.republishQueue(ctx, &reader.Level{Session: s, Queue: name}, k); err != nil {
			return err
		}
	}
	if gone := transit.Initial - r.result.Done - r.result.Kept; gone > 0 && r.mode == scanning {
		r.result.Unseen = append(r.result.Unseen, fmt.Sprintf("not seen: at least %d of the %d messages that waited at the start", gone, transit.Initial))
	}
	const missed = "the levels kept growing, so messages that were changing levels may have been missed: try again"
	if transit.Unfinished && r.mode == scanning {
		r.result.addFirstError(errors.New(missed))
	} else if transit.Unfinished {
		r.result.Unseen = append(r.result.Unseen, missed)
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
	r.result.Shared = r.result.Shared || level != noLevel && queue.HasOtherReader(finishing)
	if err := r.requireOnlyReader(queue); err != nil {
		return err
	}
	var failure error // of publishing, not of reading
	cursor := &reader.Cursor{
		Level: queue, Mark: r.pass + "." + strconv.Itoa(level), Limit: r.from.maxMessages,
		CanOvertake: r.from.client.Ladder.Config().QueueType == ladder.Quorum && version.AtLeast(queue.Session.Version(), 4, 3, 0),
	}
	reading := ctx
	if r.mode != moving && level != noLevel {
		// After the level's TTL, all old messages have expired. Reading on would find only newer
		// ones, and the copies that the cursor keeps unacknowledged would become late.
		reading, cancel = context.WithTimeout(ctx, r.from.client.Ladder.Config().Unit<<level)
		defer cancel()
	}
	for found := true; found && err == nil; {
		n := cursor.Next(finishing)
		if n == 0 || r.limiter.AwaitRate(reading) != nil {
			break
		}
		found, err = queue.Read(finishing, r.limiter.Burst(n), func(batch []amqp.Delivery) error {
			failure = r.republishBatch(finishing, cursor, level, batch)
			return failure
		})
		if found && r.progress != nil {
			r.progress(r.result)
		}
	}
	if limit != nil && queue.HasKept() {
		r.usedLimit = limit
		limit.warn(&r.result)
	}
	requeueing, cancel := withGracePeriod(ctx, windowGracePeriod)
	defer cancel()
	err = cmp.Or(err, queue.Requeue(requeueing), ctx.Err())
	// This second look also waits until the queue has applied our acknowledgements.
	r.result.Shared = r.result.Shared || level != noLevel && queue.Length > 0 && queue.HasOtherReader(requeueing)
	if errors.Is(failure, ladder.ErrOutcomeUnknown) {
		failure = fmt.Errorf("%w; the messages of this batch may arrive twice", failure)
	}
	if failure != nil {
		return fmt.Errorf("ladder: republish the messages of %s: %w", queue.Queue, failure)
	}
	return cmp.Or(r.from.explainReadError(ctx, queue.Queue, err), r.requireOnlyReader(queue))
}

// requireOnlyReader ends a scan beside another reader. Realigning and moving go on.
func (r *rescheduler) requireOnlyReader(queue *reader.Level) error {
	if r.mode == scanning && r.result.Shared {
		return fmt.Errorf("%w: it has messages of %s", ErrOtherReader, queue.Queue)
	}
	return nil
}
