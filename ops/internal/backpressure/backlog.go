package backpressure

import (
	"context"
	"fmt"
	"time"

	"github.com/rabbitladder/ladder/internal/await"
)

// This file limits the backlog (the number of ready messages) that a replay builds up in a queue
// with a message TTL or with unknown policies.
//
// The replay cannot just send as fast as the queue drains, because that rate overstates the
// consumers' speed. Even slow consumers fill their prefetch at once, and some messages expire.

const (
	// minTTL is the shortest TTL at which polling the queue's length can distinguish consumed
	// messages from expired ones.
	minTTL = time.Second
	// defaultBacklog is the backlog allowed in a queue with consumers and unknown policies.
	defaultBacklog = 10
	// slowConsumerTimeout is how long a replay waits for consumers before it exceeds
	// defaultBacklog. The replay itself prefetches 200 messages. Even if each of them waits this
	// long, all are acknowledged within RabbitMQ's default consumer_timeout.
	slowConsumerTimeout = 5 * time.Second
	// growthDivisor limits a batch to 1/16 of the messages that the queue has accepted so far. This
	// bounds the loss if an unknown max-length drops a whole batch before we notice.
	growthDivisor = 16
	// A queue with a TTL is allowed one more ready message for every sentPerExtraBacklog messages
	// sent, up to maxExtraBacklog more. Consumers that have taken 500 messages must be making
	// progress, because a usual prefetch count is lower.
	sentPerExtraBacklog = 500
	maxExtraBacklog     = 100
)

// mustPreventExpiry reports whether the replay must slow down so that messages do not expire. If
// the queue has a dead-letter exchange, expired messages are not lost. The replay then slows down
// only if consumers have a chance to take the messages in time.
func (q *queue) mustPreventExpiry() bool {
	if !q.limits.hasTTL {
		return false
	}
	canConsumeInTime := q.consumers > 0 && q.limits.ttl >= minTTL
	return !q.limits.hasDeadLetterExchange || canConsumeInTime
}

// maxTTLBacklog returns how many messages may be ready in a queue with a TTL. It assumes that
// consumers take at least one message per drainTimeout.
func (q *queue) maxTTLBacklog() int64 {
	if q.consumers == 0 || q.limits.ttl < minTTL {
		return 0
	}
	base := max(int64(q.limits.ttl/drainTimeout), 1)
	extra := min(q.totalSent/sentPerExtraBacklog, maxExtraBacklog)
	return base + extra
}

// maxBacklog returns how many messages may be ready after the next batch.
func (q *queue) maxBacklog() int64 {
	limit := int64(unlimited)
	switch {
	case !q.infersLimits():
	case q.consumers > 0 && !q.slowConsumers:
		limit = int64(max(defaultBacklog, q.maxReady))
	case q.mayBeAtLimit():
		limit = int64(q.ready) + 1
	case q.slowConsumers:
		limit = int64(q.ready) + max(min(q.totalSent, int64(q.ready))/growthDivisor, 1)
	default:
		limit = int64(q.ready) + max(q.totalSent/growthDivisor, 1)
	}
	if q.mustPreventExpiry() {
		limit = min(limit, q.maxTTLBacklog())
	}
	return limit
}

// infersLimits reports whether the replay must detect limits by watching the queue's length,
// because the policies are unknown.
func (q *queue) infersLimits() bool { return q.policiesUnknown && !q.uncountable && !q.limiter.DryRun }

// mayBeAtLimit reports whether the queue may have hit an unknown max-length: it once grew by fewer
// messages than were sent, and maxReady has not risen since.
func (q *queue) mayBeAtLimit() bool { return q.maxReady < q.unreachedLength }

// checkBacklogTimeout returns a [FullError] if the replay should stop waiting for the backlog to
// shrink. If no message is at risk of expiring, a timeout only sets slowConsumers.
func (q *queue) checkBacklogTimeout(waited time.Duration) error {
	const rest = "replay the rest"
	switch {
	case !q.mustPreventExpiry() || int64(q.ready) < q.maxTTLBacklog():
		q.slowConsumers = waited > slowConsumerTimeout
	case q.limits.ttl < minTTL:
		return q.newFullError("messages would expire unnoticed: raise it to at least " + minTTL.String() + ", or give the queue a dead-letter exchange")
	case q.consumers == 0:
		if waited > noConsumerTimeout || q.limiter.DryRun {
			return q.newFullError("no consumer, so messages would expire: start one, and " + rest + noConsumerHint)
		}
	case waited > min(q.limits.ttl/2, drainTimeout):
		return q.newFullError(fmt.Sprintf("its consumers are too slow: the %d in it can expire. Add consumers or raise the TTL, and %s", q.ready, rest))
	}
	return nil
}

// verifyAfterSend polls the queue after a batch, and returns a [FullError] if messages may expire
// or were dropped. The check cannot be left to the next batch, because that batch may come after
// the messages have expired, or never.
func (q *queue) verifyAfterSend(ctx context.Context, sent int) error {
	if q.limiter.DryRun || sent <= 0 {
		return nil
	}
	accumulates := q.consumers == 0 && !q.limits.hasTTL && !q.limiter.Indirect
	expectGrowth := q.infersLimits() && (q.slowConsumers || accumulates)
	if !expectGrowth && !q.mustPreventExpiry() {
		return nil
	}
	before := q.ready
	for began := time.Now(); q.fullErr == nil; {
		if err := q.count(ctx); err != nil {
			return err
		}
		consumersKeepUp := q.consumers > 0 && !q.slowConsumers
		if q.uncountable || consumersKeepUp || q.ready >= before+sent {
			expectGrowth = false
		}
		switch {
		case q.fullErr != nil:
		case expectGrowth && time.Since(began) > noConsumerTimeout/4:
			expectGrowth = false
			q.fullErr = q.handleMissingGrowth(q.ready-before, sent)
		case expectGrowth:
		case !q.mustPreventExpiry() || int64(q.ready) < max(q.maxTTLBacklog(), 1):
			return nil
		default:
			q.fullErr = q.checkBacklogTimeout(time.Since(began))
		}
		if err := await.Sleep(ctx, pollInterval(began)); err != nil {
			return err
		}
	}
	return q.fullErr
}

// handleMissingGrowth handles a queue that grew by fewer messages than were sent. It returns an
// error if the queue has had no consumer. Otherwise a consumer may have taken the missing messages,
// so the queue must stop growing at the same length twice to cause an error.
func (q *queue) handleMissingGrowth(grown, sent int) error {
	growth := fmt.Sprintf("grew by %d when it was sent %d", max(grown, 0), sent)
	if !q.hadConsumer || q.mayBeAtLimit() {
		return q.newFullError(growth + ". A policy may have dropped or refused messages: set the management URL, and replay the rest")
	}
	q.slowConsumers = false
	q.unreachedLength = q.maxReady + 1
	q.limiter.ReportUnchecked(fmt.Sprintf("whether a consumer took messages of queue %s or a policy dropped them: it %s", q.name, growth))
	return nil
}
