package confirm

import (
	"context"
	"math/rand/v2"
	"time"
)

// A nackBackoff spaces the attempts of a message that one of several queues has refused. Each
// attempt gives the other queues another copy, so there are only about six in 30 seconds.
type nackBackoff struct {
	delay        time.Duration // the last one, without jitter
	usedDeadline time.Time     // the deadline that has had its last attempt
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
		return left + minNackDelay // ctx ends first, unless a batch makes progress
	default:
		b.usedDeadline = deadline
		return latest
	}
}
