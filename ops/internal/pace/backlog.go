package pace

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
	// caution is how many messages a queue without consumers must have kept for each further one in
	// a portion. An unknown limit can drop one portion.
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
	case q.consumers > 0:
		most = int64(max(modest, q.deepest))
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

// giveUpOnBacklog is giveUp for a queue whose backlog is at its limit.
func (q *queue) giveUpOnBacklog(waited time.Duration) error {
	const rest = "replay the rest"
	switch {
	case !q.pacesTTL():
		if waited > patience {
			return q.full(fmt.Sprintf("holds %d. It has not shrunk for %s: set the management URL, and %s", q.ready, patience, rest))
		}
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
	grows := q.watchesPolicies() && q.consumers == 0 && !q.limits.expires && !q.gate.Indirect
	if q.gate.Dry || sent <= 0 || !grows && !q.pacesTTL() {
		return nil
	}
	before := q.ready
	for began := time.Now(); q.refusal == nil; {
		if err := q.count(ctx); err != nil {
			return err
		}
		switch {
		case q.refusal != nil:
		case grows && (q.uncounted || q.consumers > 0 || q.ready >= before+sent):
			return nil
		case grows && time.Since(began) > briefPatience/4:
			q.refusal = q.full(fmt.Sprintf("grew by %d when it was sent %d. A policy may have dropped messages: set the management URL, and replay the rest",
				q.ready-before, sent))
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
