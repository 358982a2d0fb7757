package confirm

import (
	"context"
	"math/rand/v2"
	"time"
)

// A nackBackoff spaces the retries of a nacked message that is routed to several queues. If only
// one queue rejects the message, each retry gives the other queues a duplicate. The delays
// therefore grow quickly, to allow only about six attempts in 30 seconds.
type nackBackoff struct {
	delay        time.Duration // the previous delay, without jitter
	usedDeadline time.Time     // a final attempt was already scheduled before this deadline
}

const minNackDelay, maxNackDelay = 300 * time.Millisecond, time.Minute

// next returns the time until the next attempt. One attempt comes shortly before the deadline, in
// case the queue has room by then.
func (b *nackBackoff) next(ctx context.Context) time.Duration {
	b.delay = min(max(3*b.delay, minNackDelay), maxNackDelay)
	wait := b.delay/2 + rand.N(b.delay)
	deadline, hasDeadline := ctx.Deadline()
	if batch, ok := ctx.(*Batch); ok && !hasDeadline {
		deadline, hasDeadline = *batch.deadline.Load(), true
	}
	left := time.Until(deadline)
	switch latest := left - left/10; {
	case !hasDeadline || wait < latest:
		return wait
	case deadline.Equal(b.usedDeadline):
		return left + minNackDelay // outlasts ctx, unless a Batch extends its deadline
	default:
		b.usedDeadline = deadline
		return latest
	}
}
