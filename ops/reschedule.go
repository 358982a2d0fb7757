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
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/ops/internal/backpressure"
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
// Result.Shared. A message can lose its UserId; see Result.DroppedUserIDs. If another realignment,
// a move or a scan is running, Realign waits for its end.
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
	r, err := o.newPass(ctx, realigning, progress)
	if err != nil {
		return Result{}, err
	}
	_, end := o.beginAction(ctx, ActionRealign, "")
	err = r.run(ctx, func(s *session.Session) error { return r.republishAll(ctx, s) })
	end(r.result.Done, err)
	return r.result, err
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

// A passMode is the operation that a rescheduler performs.
type passMode int

const (
	moving     passMode = iota // to another ladder
	realigning                 // within the ladder
	scanning                   // like realigning, but the caller sees each message and can stop it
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

// republishBatch republishes messages of a level, and removes those that were confirmed.
func (r *rescheduler) republishBatch(ctx context.Context, queue *reader.Cursor, level int, batch []amqp.Delivery) (failure error) {
	var messages []*waitingMessage
	var outgoing []wire.Republished
	for _, raw := range batch {
		if !queue.Admit(&raw) {
			continue
		}
		m, err := r.prepare(level, raw)
		if err == nil && r.mode != moving {
			err = r.addToPass(m, &raw, queue.Mark)
		}
		switch {
		case errors.Is(err, errAboutToExpire):
			r.result.Kept++
		case err != nil:
			r.result.addError(fmt.Errorf("%s: %w", wire.DescribeMessage(raw.MessageId), err))
		default:
			messages, outgoing = append(messages, m), append(outgoing, m.Republished)
		}
	}
	r.limiter.Spend(len(outgoing))
	for i, err := range broker.Internals.Republish(ctx, r.publisher, outgoing) {
		switch m := &outgoing[i]; {
		case err == nil:
			queue.Remove(m.Delivery)
			if r.mode != moving && m.SentTo == queue.Queue {
				queue.Copies++
			}
			messages[i].LostUserID = m.LostUserID
			r.count(messages[i])
		case errors.Is(err, wire.ErrUserID):
			failure = describeUnsent(m, err)
		case m.Target == wire.ToStopped && (errors.Is(err, ladder.ErrNacked) || errors.Is(err, ladder.ErrUnroutable)):
			failure = fmt.Errorf("queue %s is full, down or deleted: %w", r.to.client.Ladder.StoppedQueue(), err)
		case isMessageError(err):
			r.result.addError(describeUnsent(m, err))
		default:
			failure = err // the next batch would fail too
		}
	}
	return failure
}

// addToPass prepares a message that stays in its ladder. An error says why it must be put back.
func (r *rescheduler) addToPass(m *waitingMessage, raw *amqp.Delivery, mark string) error {
	earlier, _ := raw.Headers[wire.HeaderPass].(string)
	if m.isCopy = strings.HasPrefix(earlier, r.pass); r.mode == scanning && !m.isCopy {
		r.scan.judge(m)
	}
	switch {
	case m.Target == wire.ToStopped:
	case m.hasDueTime:
		m.Delivery.Headers[wire.HeaderPass] = mark
	default:
		return errInvalidNotBefore
	}
	return nil
}

// count adds a message to the result, once the broker has confirmed its copy.
func (r *rescheduler) count(m *waitingMessage) {
	switch {
	case m.isCopy:
	case r.mode == scanning:
		r.scan.record(m, &r.result)
	default:
		r.result.addDone(&m.Republished)
	}
}
