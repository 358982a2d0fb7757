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
	"github.com/rabbitladder/ladder/internal/holding"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/ops/internal/backpressure"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/change"
	"github.com/rabbitladder/ladder/ops/internal/reader"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

// This file takes a pass through the queues. reschedule_modes.go handles the messages in them.
//
// A pass republishes each message that it reads, because requeuing can change the order. For the
// same reason, an interrupted pass finishes its window. A copy is sent only while its original is
// held, or a dropped message could return.

// A rescheduler republishes waiting messages, each with the rest of its delay.
type rescheduler struct {
	mode          passMode
	from, to      *Operator
	targetRoutes  *snapshot.Resolver // the target ladder's bindings; only for moving
	pass          string             // begins the wire.HeaderPass of each copy; not for moving
	scan          *levelScan         // only for scanning and stopping
	dropUserIDs   bool
	limiter       backpressure.Limiter
	clockMargin   time.Duration
	progress      func(Result)
	publisher     *ladder.Publisher
	holdingQueues []string       // only those that exist on the broker
	brokerHolds   bool           // the broker is new enough to hold messages in them
	usedLimit     *deliveryLimit // of a queue in which messages had to stay; can be nil
	result        Result
}

// newPass returns a rescheduler that republishes messages into their own ladder.
func (o *Operator) newPass(ctx context.Context, mode passMode, progress func(Result)) (*rescheduler, error) {
	if !o.client.Format.HasDueTimes {
		return nil, fmt.Errorf("%w: %s: messages of other programs do not say reliably when they are due", ladder.ErrInvalidConfig, o.client.Ladder)
	}
	margin, err := o.measureClockMargin(ctx)
	return &rescheduler{
		mode:        mode,
		from:        o,
		to:          o,
		pass:        rand.Text()[:10],
		clockMargin: margin,
		progress:    progress,
	}, err
}

// run opens the publisher and a session, takes the lock, and calls f.
func (r *rescheduler) run(ctx context.Context, f func(*session.Session) error) (err error) {
	if !r.mode.isScan() { // a scan leaves holding queues alone
		names := r.from.client.Ladder.HoldingQueues()
		if r.holdingQueues, err = change.ExistingHolding(ctx, &r.from.client, names); err != nil {
			return err
		}
	}
	if r.publisher, err = r.to.openPublisher(ctx); err != nil {
		return err
	}
	defer func() { // even if the progress callback panics
		closeErr := r.publisher.Close(context.WithoutCancel(ctx))
		err = errors.Join(err, closeErr)
	}()
	pass := func(s *session.Session) error {
		r.brokerHolds = holding.Supported(r.from.client.Ladder, s)
		// Make sure that the broker receives all acknowledgements.
		defer session.Linger(context.WithoutCancel(ctx), s.Channel)
		return f(s)
	}
	err = r.from.client.WithSession(ctx, func(s *session.Session) error {
		if err := r.lock(ctx, s); err != nil {
			return err
		}
		return pass(s)
	})
	if errors.Is(err, broker.ErrClassicDisabled) && !r.mode.isScan() {
		return r.from.client.WithSession(ctx, pass)
	}
	return err
}

// lock keeps other passes out until s is closed. They would move messages behind the back of a
// scan, and don't count as readers between their windows. A scan fails without the lock. Realigning
// and moving wait for it, and go on without it if the broker refuses it for another reason, such as
// a missing permission.
func (r *rescheduler) lock(ctx context.Context, s *session.Session) error {
	if !r.from.client.Format.HasDueTimes {
		return nil // a ladder of another library cannot be scanned
	}
	name := r.from.client.Ladder.String() + ".scan-lock"
	for attempt := 0; ; attempt++ {
		err := s.Do(ctx, func(ch *amqp.Channel) error { return broker.DeclareLock(ch, name) })
		refusal, refused := broker.AsRefusal(err)
		locked := refused && refusal.Code == amqp.ResourceLocked
		forbidden := refused && !locked
		switch {
		case err == nil:
			return nil
		case forbidden && !r.mode.isScan():
			return nil
		case !locked:
			return broker.WrapError(ctx, "declare queue "+name, session.Explain(err))
		case r.mode.isScan():
			return fmt.Errorf("%w: try again when the other scan, stop, realignment or move has ended", ErrOtherReader)
		case attempt == 0:
			r.from.client.Logger.WarnContext(ctx, "ladder: waiting until another operator has read the levels", "lock", name)
		}
		if err := await.Sleep(ctx, time.Second); err != nil {
			return err
		}
	}
}

// republishAll goes through the levels, and then through the holding queues.
func (r *rescheduler) republishAll(ctx context.Context, s *session.Session) error {
	// A move makes several passes, and must not count the messages that stay more than once.
	r.result.Kept = 0
	r.result.KeptForUserID = 0
	r.result.Errors = nil
	r.result.Shared = false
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
		if r.mode.staysInLadder() { // a move makes several passes instead
			if err := transit.Await(ctx, k); err != nil {
				return err
			}
		}
		if err := r.republishQueue(ctx, &reader.Level{Session: s, Queue: name}, k); err != nil {
			return err
		}
	}
	r.reportMissed(&transit)
	return nil
}

// reportMissed says in the result which messages of the levels the pass may not have read.
func (r *rescheduler) reportMissed(transit *reader.Transit) {
	gone := transit.Initial - r.result.Done - r.result.Kept
	if gone > 0 && r.mode.isScan() {
		line := fmt.Sprintf("not seen: at least %d of the %d messages that waited at the start, which fell due or were taken meanwhile", gone, transit.Initial)
		r.result.Unseen = append(r.result.Unseen, line)
	}
	if !transit.Unfinished {
		return
	}
	const missed = "the levels kept growing, so messages that were changing levels may have been missed: try again"
	if r.mode.isScan() {
		r.result.addFirstError(errors.New(missed))
	} else {
		r.result.Unseen = append(r.result.Unseen, missed)
	}
}

// windowGracePeriod is how long an interrupted pass may take to finish its window of messages.
const windowGracePeriod = 10 * time.Second

// republishQueue republishes the messages of a queue, and puts back those that must stay.
func (r *rescheduler) republishQueue(ctx context.Context, queue *reader.Level, level int) error {
	limit, _, err := r.from.checkReadable(ctx, queue.Session, queue.Queue)
	if err != nil {
		return err
	}
	finishing, cancel := withGracePeriod(ctx, windowGracePeriod)
	defer cancel()
	isLevel := level != noLevel
	if isLevel {
		r.lookForOtherReader(finishing, queue)
	}
	if err := r.requireOnlyReader(queue); err != nil {
		return err
	}
	var failure error // of publishing, not of reading
	cursor := r.newCursor(queue, level)
	reading := ctx
	if isLevel && r.mode.staysInLadder() {
		// After the level's TTL, all old messages have expired. Reading on would find only newer
		// ones, and the copies that the cursor keeps unacknowledged would become late.
		ttl := r.from.client.Ladder.Config().Unit << level
		reading, cancel = context.WithTimeout(ctx, ttl)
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
	// Messages enter a level as new copies, so their count rises only if a requeue counts.
	if limit != nil && queue.HasKept() && !version.NackSkipsDeliveryLimit(queue.Session.Version()) {
		r.usedLimit = limit
		r.result.addFirstError(fmt.Errorf("%w before you try again", limit.err()))
	}
	requeueing, cancel := withGracePeriod(ctx, windowGracePeriod)
	defer cancel()
	requeueErr := queue.Requeue(requeueing) // even after an error
	err = cmp.Or(err, requeueErr, ctx.Err())
	if isLevel && queue.Length > 0 {
		// This second look also waits until the queue has applied our acknowledgements.
		r.lookForOtherReader(requeueing, queue)
	}
	if errors.Is(failure, ladder.ErrOutcomeUnknown) {
		failure = fmt.Errorf("%w; the messages of this batch may arrive twice", failure)
	}
	if failure != nil {
		return fmt.Errorf("ladder: republish the messages of %s: %w", queue.Queue, failure)
	}
	return cmp.Or(r.from.explainReadError(ctx, queue.Queue, err), r.requireOnlyReader(queue))
}

func (r *rescheduler) newCursor(queue *reader.Level, level int) *reader.Cursor {
	isQuorum := r.from.client.Ladder.Config().QueueType == ladder.Quorum
	return &reader.Cursor{
		Level:       queue,
		Mark:        r.pass + "." + strconv.Itoa(level),
		CanOvertake: isQuorum && version.AtLeast(queue.Session.Version(), 4, 3, 0),
	}
}

// lookForOtherReader sets Result.Shared if another client has messages of the queue.
func (r *rescheduler) lookForOtherReader(ctx context.Context, queue *reader.Level) {
	if !r.result.Shared {
		r.result.Shared = queue.HasOtherReader(ctx)
	}
}

// requireOnlyReader ends a scan beside another reader. Realigning and moving go on.
func (r *rescheduler) requireOnlyReader(queue *reader.Level) error {
	if r.mode.isScan() && r.result.Shared {
		return fmt.Errorf("%w: it has messages of %s", ErrOtherReader, queue.Queue)
	}
	return nil
}
