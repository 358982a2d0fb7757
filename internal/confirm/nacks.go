package confirm

import (
	"context"
	"math/rand/v2"
	"time"
)

// A nackBackoff spaces the attempts of a message that one of several queues has refused. Each
// attempt gives the other queues another copy, so there are only about six in 30 seconds.
type nackBackoff struct {
	wait     time.Duration // the last one, without jitter
	deadline time.Time     // the deadline that has had its last attempt
}

const firstNackWait, longestNackWait = 300 * time.Millisecond, time.Minute

// next returns the time until the next attempt. One attempt comes shortly before the deadline, in
// case the queue has room by then.
func (b *nackBackoff) next(ctx context.Context) time.Duration {
	b.wait = min(max(3*b.wait, firstNackWait), longestNackWait)
	wait := b.wait/2 + rand.N(b.wait)
	deadline, bounded := ctx.Deadline()
	if batch, ok := ctx.(*Batch); ok && !bounded {
		deadline, bounded = *batch.deadline.Load(), true
	}
	left := time.Until(deadline)
	switch latest := left - left/10; {
	case !bounded || wait < latest:
		return wait
	case deadline.Equal(b.deadline):
		return left + firstNackWait // ctx ends first, unless a batch makes progress
	default:
		b.deadline = deadline
		return latest
	}
}
