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
	// leastTTL is the shortest TTL at which counting can tell a consumed from an expired message.
	leastTTL = time.Second
	// modest is the backlog in front of consumers if a policy may limit the queue.
	modest = 10
	// standstill is how long a replay waits for those consumers before it lets the queue grow. At
	// that pace, the 200 messages that a reader holds leave within the default consumer_timeout.
	standstill = 5 * time.Second
	// caution is how many messages a growing queue must have kept for each further one in a portion.
	// An unknown limit can drop one portion.
	caution = 16
	// proof is how many messages consumers must have taken for each further one that waits under a
	// TTL, up to mostProven. It is more than a usual prefetch.
	proof, mostProven = 500, 100
)

// pacesTTL reports whether the replay must keep messages from expiring. A queue that dead-letters
// them loses none, so it is paced only if consumers can be in time.
func (q *queue) pacesTTL() bool {
	return q.limits.expires && (!q.limits.deadLetters || q.consumers > 0 && q.limits.ttl >= leastTTL)
}

// ttlBacklog returns how many messages may be ready under a TTL. It expects consumers to take one
// message within patience.
func (q *queue) ttlBacklog() int64 {
	if q.consumers == 0 || q.limits.ttl < leastTTL {
		return 0
	}
	return max(int64(q.limits.ttl/patience), 1) + min(q.total/proof, mostProven)
}

// backlog returns how many messages may be ready after the next portion.
func (q *queue) backlog() int64 {
	most := int64(unlimited)
	switch {
	case !q.watchesPolicies():
	case q.consumers > 0 && !q.outruns:
		most = int64(max(modest, q.deepest))
	case q.mayBeAtLimit():
		most = int64(q.ready) + 1
	case q.outruns:
		most = int64(q.ready) + max(min(q.total, int64(q.ready))/caution, 1)
	default:
		most = int64(q.ready) + max(q.total/caution, 1)
	}
	if q.pacesTTL() {
		most = min(most, q.ttlBacklog())
	}
	return most
}

// watchesPolicies reports whether counting stands in for the policies.
func (q *queue) watchesPolicies() bool { return q.blind && !q.uncounted && !q.gate.Dry }

// mayBeAtLimit reports whether the queue has not become longer since it last failed to grow.
func (q *queue) mayBeAtLimit() bool { return q.deepest < q.unreached }

// giveUpOnBacklog is giveUp for a queue whose backlog is at its limit. If only unknown policies set
// that limit, it lets the queue grow instead.
func (q *queue) giveUpOnBacklog(waited time.Duration) error {
	const rest = "replay the rest"
	switch {
	case !q.pacesTTL() || int64(q.ready) < q.ttlBacklog():
		q.outruns = waited > standstill
	case q.limits.ttl < leastTTL:
		return q.full("messages would expire unnoticed: raise it to at least " + leastTTL.String() + ", or give the queue a dead-letter exchange")
	case q.consumers == 0:
		if waited > briefPatience || q.gate.Dry {
			return q.full("no consumer, so messages would expire: start one, and " + rest + orWaiting)
		}
	case waited > min(q.limits.ttl/2, patience):
		return q.full(fmt.Sprintf("its consumers are too slow: the %d in it can expire. Add consumers or raise the TTL, and %s", q.ready, rest))
	}
	return nil
}

// follow watches a queue after it was sent some messages. It returns a [FullError] if they are in
// danger. The next measurement would not do: it can come after their expiry, or never.
func (q *queue) follow(ctx context.Context, sent int) error {
	grows := q.watchesPolicies() && (q.outruns || q.consumers == 0 && !q.limits.expires && !q.gate.Indirect)
	if q.gate.Dry || sent <= 0 || !grows && !q.pacesTTL() {
		return nil
	}
	before := q.ready
	for began := time.Now(); q.refusal == nil; {
		if err := q.count(ctx); err != nil {
			return err
		}
		if q.uncounted || q.consumers > 0 && !q.outruns || q.ready >= before+sent {
			grows = false
		}
		switch {
		case q.refusal != nil:
		case grows && time.Since(began) > briefPatience/4:
			grows, q.refusal = false, q.giveUpOnGrowth(q.ready-before, sent)
		case grows:
		case !q.pacesTTL() || int64(q.ready) < max(q.ttlBacklog(), 1):
			return nil
		default:
			q.refusal = q.giveUpOnBacklog(time.Since(began))
		}
		if err := await.Sleep(ctx, pause(began)); err != nil {
			return err
		}
	}
	return q.refusal
}

// giveUpOnGrowth returns an error for a queue that has grown less than it should. A consumer may
// have taken the difference, so a queue with consumers must stop at the same length twice.
func (q *queue) giveUpOnGrowth(grown, sent int) error {
	growth := fmt.Sprintf("grew by %d when it was sent %d", max(grown, 0), sent)
	if !q.consumed || q.mayBeAtLimit() {
		return q.full(growth + ". A policy may have dropped or refused messages: set the management URL, and replay the rest")
	}
	q.outruns, q.unreached = false, q.deepest+1
	q.gate.Note(fmt.Sprintf("whether a consumer took messages of queue %s or a policy dropped them: it %s", q.name, growth))
	return nil
}
