package backpressure

import (
	"context"
	"fmt"
	"time"

	"github.com/rabbitladder/ladder/internal/await"
)

// This file limits the backlog of a queue whose messages expire, or whose policies are unknown.
//
// The speed at which a queue empties says little: consumers fill their prefetch at once however
// slow they are, and expired messages leave the queue, too. So the backlog stays small.

const (
	// minTTL is the shortest TTL at which counting can tell a consumed from an expired message.
	minTTL = time.Second
	// defaultBacklog is the backlog in front of consumers if a policy may limit the queue.
	defaultBacklog = 10
	// slowConsumerTimeout is how long a replay waits for those consumers before it lets the queue grow. At
	// that pace, the 200 messages that a reader holds leave within the default consumer_timeout.
	slowConsumerTimeout = 5 * time.Second
	// growthDivisor is how many messages a growing queue must have kept for each further one in a portion.
	// An unknown limit can drop one portion.
	growthDivisor = 16
	// sentPerExtraBacklog is how many messages consumers must have taken for each further one that waits under a
	// TTL, up to maxExtraBacklog. It is more than a usual prefetch.
	sentPerExtraBacklog, maxExtraBacklog = 500, 100
)

// mustPreventExpiry reports whether the replay must keep messages from expiring. A queue that dead-letters
// them loses none, so it is paced only if consumers can be in time.
func (q *queue) mustPreventExpiry() bool {
	return q.limits.hasTTL && (!q.limits.hasDeadLetterExchange || q.consumers > 0 && q.limits.ttl >= minTTL)
}

// maxTTLBacklog returns how many messages may be ready under a TTL. It expects consumers to take one
// message within patience.
func (q *queue) maxTTLBacklog() int64 {
	if q.consumers == 0 || q.limits.ttl < minTTL {
		return 0
	}
	return max(int64(q.limits.ttl/drainTimeout), 1) + min(q.totalSent/sentPerExtraBacklog, maxExtraBacklog)
}

// maxBacklog returns how many messages may be ready after the next portion.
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

// infersLimits reports whether counting stands in for the policies.
func (q *queue) infersLimits() bool { return q.policiesUnknown && !q.uncountable && !q.limiter.Dry }

// mayBeAtLimit reports whether the queue has not become longer since it last failed to grow.
func (q *queue) mayBeAtLimit() bool { return q.maxReady < q.unreachedLength }

// checkBacklogTimeout is checkFullTimeout for a queue whose backlog is at its limit. If only unknown policies set
// that limit, it lets the queue grow instead.
func (q *queue) checkBacklogTimeout(waited time.Duration) error {
	const rest = "replay the rest"
	switch {
	case !q.mustPreventExpiry() || int64(q.ready) < q.maxTTLBacklog():
		q.slowConsumers = waited > slowConsumerTimeout
	case q.limits.ttl < minTTL:
		return q.newFullError("messages would expire unnoticed: raise it to at least " + minTTL.String() + ", or give the queue a dead-letter exchange")
	case q.consumers == 0:
		if waited > noConsumerTimeout || q.limiter.Dry {
			return q.newFullError("no consumer, so messages would expire: start one, and " + rest + noConsumerHint)
		}
	case waited > min(q.limits.ttl/2, drainTimeout):
		return q.newFullError(fmt.Sprintf("its consumers are too slow: the %d in it can expire. Add consumers or raise the TTL, and %s", q.ready, rest))
	}
	return nil
}

// verifyAfterSend watches a queue after it was sent some messages. It returns a [FullError] if they are in
// danger. The next measurement would not do: it can come after their expiry, or never.
func (q *queue) verifyAfterSend(ctx context.Context, sent int) error {
	expectGrowth := q.infersLimits() && (q.slowConsumers || q.consumers == 0 && !q.limits.hasTTL && !q.limiter.Indirect)
	if q.limiter.Dry || sent <= 0 || !expectGrowth && !q.mustPreventExpiry() {
		return nil
	}
	before := q.ready
	for began := time.Now(); q.fullErr == nil; {
		if err := q.count(ctx); err != nil {
			return err
		}
		if q.uncountable || q.consumers > 0 && !q.slowConsumers || q.ready >= before+sent {
			expectGrowth = false
		}
		switch {
		case q.fullErr != nil:
		case expectGrowth && time.Since(began) > noConsumerTimeout/4:
			expectGrowth, q.fullErr = false, q.handleMissingGrowth(q.ready-before, sent)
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

// handleMissingGrowth returns an error for a queue that has grown less than it should. A consumer may
// have taken the difference, so a queue with consumers must stop at the same length twice.
func (q *queue) handleMissingGrowth(grown, sent int) error {
	growth := fmt.Sprintf("grew by %d when it was sent %d", max(grown, 0), sent)
	if !q.hadConsumer || q.mayBeAtLimit() {
		return q.newFullError(growth + ". A policy may have dropped or refused messages: set the management URL, and replay the rest")
	}
	q.slowConsumers, q.unreachedLength = false, q.maxReady+1
	q.limiter.Note(fmt.Sprintf("whether a consumer took messages of queue %s or a policy dropped them: it %s", q.name, growth))
	return nil
}
