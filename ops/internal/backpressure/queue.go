package backpressure

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

const (
	// drainTimeout is how long consumers have to take a message out of a full queue.
	drainTimeout = 30 * time.Second
	// noConsumerTimeout is how long a replay waits for room in a full queue without consumers.
	// Waiting can help, because a client may be polling the queue or reconnecting.
	noConsumerTimeout = 2 * time.Second
	// entryTransitTime is how long a confirmed message is assumed to stay in the entry queue, which
	// buffers messages in front of the target queue.
	entryTransitTime = time.Second
	// refreshInterval is how often the limits and the statistics of a queue are read.
	refreshInterval = 2 * time.Second
)

const noConsumerHint = " (a consumer that holds back or has a slow RateLimit does not count)"

type amount struct{ messages, bytes int64 }

func (a amount) plus(b amount) amount { return amount{a.messages + b.messages, a.bytes + b.bytes} }

func (a amount) within(b amount) bool { return a.messages <= b.messages && a.bytes <= b.bytes }

type sentBatch struct {
	amount
	at time.Time
}

// A queue tracks how much room a target queue of the replay has.
type queue struct {
	limiter         *Limiter
	name            string
	missing         bool
	limits          limits
	policiesUnknown bool
	uncountable     bool      // the queue has no known limit, and counting its messages has failed
	refreshedAt     time.Time // when the management API last answered; can be zero
	reported        *amount   // the ready and delayed messages according to the management API; can be nil
	delayed         int       // the messages that RabbitMQ itself delays, which AMQP does not count

	// AMQP reports a queue's length but not its size in bytes, so the replay adds up what it sends.
	reserved    amount      // admitted, and not sent yet
	recent      []sentBatch // sent, and maybe not in the statistics yet
	sinceEmpty  amount      // sent since the queue was last seen empty
	emptyAt     time.Time   // when the queue was last seen empty; can be zero
	hadConsumer bool        // the queue has had a consumer since emptyAt
	totalSent   int64       // in messages

	used, allowed    amount // how full the queue is, and how far the replay may fill it
	ready, consumers int
	consumerSeenAt   time.Time // when consumers was last positive; can be zero
	maxReady         int       // the highest value of ready so far
	slowConsumers    bool      // the replay no longer waits for consumers, and checks that the queue grows
	unreachedLength  int       // a length that the queue failed to reach, perhaps because of a limit; can be 0
	bytesKnown       bool      // used.bytes is valid
	stalledSince     time.Time // since when the queue has been full without shrinking; can be zero
	stalledLength    int       // the length at stalledSince
	fullErr          error     // why the replay sends no more to the queue
}

// measure updates q.used and q.allowed. numLater is how many messages can follow the given loads.
func (q *queue) measure(ctx context.Context, loads []Load, numLater int) error {
	if q.fullErr != nil {
		return nil //nolint:nilerr // hasRoomFor returns fullErr
	}
	refreshDue := !q.refreshedAt.IsZero() && time.Since(q.refreshedAt) > refreshInterval
	if refreshDue && q.refreshFromAPI(ctx) != nil {
		// The limits that are known still apply.
		q.refreshedAt = time.Time{}
		q.reported = nil
		if q.limits.hidesRequeues() {
			q.fullErr = q.newFullError("a delayed retry, whose messages only the management API counts: replay the rest when the API answers")
			return nil
		}
	}
	if !q.limits.exist() && !q.infersLimits() {
		return nil
	}
	if err := q.count(ctx); err != nil {
		return err
	}
	q.estimateUsed()
	rest := amount{messages: int64(numLater)}
	for _, load := range loads {
		rest = rest.plus(q.limits.size(load))
	}
	rest.bytes += int64(numLater) * (rest.bytes / int64(len(loads))) // assume the same average size
	q.allowed = amount{q.limits.messages / 2, q.limits.bytes / 2}
	if q.consumers == 0 && q.used.plus(rest).within(q.limits.amount) {
		q.allowed = q.limits.amount
	}
	return nil
}

// count updates ready and consumers. It sets fullErr if a queue with limits cannot be counted.
func (q *queue) count(ctx context.Context) error {
	state, err := broker.Count(ctx, q.limiter.session, q.name)
	_, refused := broker.AsRefusal(err)
	if q.isLostRefusal(err) {
		if err := q.limiter.reconnect(ctx); err != nil {
			return err
		}
		refused = true
	}
	switch unknown := refused || errors.Is(err, broker.ErrUncounted); {
	case unknown && q.limits.exist():
		q.fullErr = q.newFullError("its messages cannot be counted: " + err.Error())
		return nil
	case unknown:
		q.uncountable = true
		return nil
	case err != nil:
		return err
	}
	q.ready = state.Messages
	if q.length() < q.stalledLength {
		q.stalledSince = time.Time{}
	}
	q.consumers = state.Consumers
	if q.consumers > 0 {
		q.consumerSeenAt = time.Now()
	}
	q.maxReady = max(q.maxReady, state.Messages)
	return nil
}

// length returns how many messages count towards the queue's limits.
func (q *queue) length() int { return q.ready + q.delayed }

// isLostRefusal reports whether the broker has closed the connection instead of refusing a count.
// Counts are too frequent for a temporary connection each; see [entry.CanLookFor].
func (q *queue) isLostRefusal(err error) bool {
	closed, ok := errors.AsType[*amqp.Error](err)
	return ok && closed.Code == amqp.InternalError && !entry.CanLookFor(q.name, q.limiter.Client.VHost)
}

// estimateUsed sets q.used and q.bytesKnown. The size in bytes is known if the queue is empty, if
// it has only replayed messages, or if the statistics plus the recent batches cover its length.
//
// The second case requires that the queue has had no consumer. Otherwise consumers may have taken
// the replayed messages while another publisher added the same number of larger ones.
func (q *queue) estimateUsed() {
	var inTransit amount
	switch {
	case q.limiter.DryRun:
		inTransit = q.sinceEmpty
	case q.limits.hidesRequeues() && time.Since(q.consumerSeenAt) < broker.MaxStatisticsAge:
		// A consumer may have requeued them, which only later statistics show.
		inTransit = q.sentWithin(broker.MaxStatisticsAge)
	case q.limiter.Indirect:
		inTransit = q.sentWithin(entryTransitTime)
	}
	length := int64(q.length())
	if length == 0 {
		q.sinceEmpty = inTransit
		q.emptyAt = time.Now()
		q.hadConsumer = false
	}
	q.hadConsumer = q.hadConsumer || q.consumers > 0
	q.used = amount{messages: length + inTransit.messages}
	q.bytesKnown = true
	switch {
	case q.limits.bytes == unlimited:
	case length == 0:
		q.used.bytes = inTransit.bytes
	case !q.emptyAt.IsZero() && !q.hadConsumer && q.sinceEmpty.messages == length:
		q.used.bytes = q.sinceEmpty.bytes
		if q.reported != nil {
			q.used.bytes = max(q.used.bytes, q.reported.bytes)
		}
	case q.reported == nil, q.hadConsumer && time.Since(q.emptyAt) < broker.MaxStatisticsAge: // the statistics may predate all current messages
		q.bytesKnown = false
	default:
		all := q.reported.plus(q.sentWithin(broker.MaxStatisticsAge))
		q.used.bytes = all.bytes
		q.bytesKnown = all.messages >= length
	}
}

func (q *queue) sentWithin(age time.Duration) (sum amount) {
	for _, p := range q.recent {
		if time.Since(p.at) < age {
			sum = sum.plus(p.amount)
		}
	}
	return sum
}

// hasRoomFor reports whether a message fits now. It returns an error if waiting would not help. The
// replay waits for room only for the first message of a batch.
func (q *queue) hasRoomFor(load Load, first bool) (bool, error) {
	size := q.limits.size(load)
	taken := q.used.plus(q.reserved)
	withinAllowance := taken.messages == 0 || taken.plus(size).within(q.allowed)
	backlog := q.maxBacklog()
	backlogFull := int64(q.ready)+q.reserved.messages >= backlog
	switch {
	case q.fullErr != nil:
		return false, q.fullErr
	case !q.limits.exist() && !q.infersLimits():
		return true, nil
	case !size.within(q.limits.amount):
		return false, q.newFullError("some messages exceed that by themselves: raise the limit, and replay again")
	case !backlogFull && q.bytesKnown && withinAllowance:
		return true, nil
	case q.limiter.DryRun && q.consumers > 0 && backlog > 0:
		return true, nil
	case !first:
		return false, nil
	case q.stalledSince.IsZero():
		q.stalledSince = time.Now()
		q.stalledLength = q.length()
	}
	if backlogFull {
		q.fullErr = q.checkBacklogTimeout(time.Since(q.stalledSince))
	} else {
		q.fullErr = q.checkFullTimeout(time.Since(q.stalledSince))
	}
	return false, q.fullErr
}

func (q *queue) checkFullTimeout(waited time.Duration) error {
	holds := fmt.Sprint("holds ", q.used.messages)
	if q.delayed > 0 {
		holds += fmt.Sprintf(" (including %d that RabbitMQ delays)", q.delayed)
	}
	state := holds + ", while a replay leaves half of the room to other publishers"
	wait := noConsumerTimeout
	if !q.bytesKnown {
		state = holds + " of unknown size"
		if !q.refreshedAt.IsZero() {
			wait = broker.MaxStatisticsAge
		}
	}
	skipWait := q.limiter.DryRun && q.bytesKnown
	switch {
	case q.consumers > 0 && waited > drainTimeout:
		return q.newFullError(fmt.Sprintf("%s. It has not shrunk for %s: replay the rest when it has, or raise the limit", state, drainTimeout))
	case q.consumers == 0 && (waited > wait || skipWait):
		return q.newFullError(state + ". It has no consumer: start one or raise the limit, and replay the rest" + noConsumerHint)
	}
	return nil
}

func (q *queue) newFullError(reason string) error {
	return FullError{q.name, q.limits.String(), reason}
}

func (q *queue) reserve(load Load) {
	q.reserved = q.reserved.plus(q.limits.size(load))
	q.stalledSince = time.Time{}
}

// commitReserved records the reserved messages as sent, and returns their number.
func (q *queue) commitReserved() int {
	n := q.reserved.messages
	if n == 0 {
		return 0
	}
	fresh := slices.IndexFunc(q.recent, func(p sentBatch) bool { return time.Since(p.at) < broker.MaxStatisticsAge })
	if fresh < 0 {
		fresh = len(q.recent)
	}
	q.recent = append(q.recent[fresh:], sentBatch{q.reserved, time.Now()})
	q.sinceEmpty = q.sinceEmpty.plus(q.reserved)
	q.totalSent += n
	q.reserved = amount{}
	return int(n)
}
