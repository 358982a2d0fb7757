package consume

import (
	"context"
	"errors"
	"time"
)

// A message that leaves without a handler stays unacknowledged until its copy is confirmed. During
// an alarm, no copy is, and such messages can fill the prefetch. Only working off the backlog may
// end the alarm, so the consumer leaves them with their subscription, and opens another. They are
// not requeued, and their delivery counts stay as they are.

const (
	// stallTime is how long a copy waits for its confirm before it counts as stalled.
	stallTime = 10 * time.Second
	// maxSubscriptions limits the channels, and with them the messages in memory. It includes the
	// subscription that is consuming.
	maxSubscriptions = 10
)

// errClogged means that stalled copies use up a subscription's prefetch.
var errClogged = errors.New("the subscription is full of messages that wait for their copies")

// watchCopy counts a copy as stalled from stallTime on, until done is called.
func (c *Subscriber) watchCopy(s *subscription) (done func()) {
	count := func(n int64) {
		s.stalledCopies.Add(n)
		c.stalledCopies.Add(n)
		c.signalStall()
	}
	timer := time.AfterFunc(stallTime, func() { count(1) })
	return func() {
		if !timer.Stop() {
			count(-1)
		}
	}
}

// signalStall makes the dispatching goroutine call isClogged again.
func (c *Subscriber) signalStall() {
	select {
	case c.stallChanged <- struct{}{}:
	default:
	}
}

// isClogged reports whether a subscription should be replaced because of its stalled copies.
func (c *Subscriber) isClogged(s *subscription) bool {
	stalled := int(s.stalledCopies.Load())
	switch {
	case stalled <= s.prefetch/2 || s.draining:
		return false
	case s.mustStaySubscribed(c.config.Gate.State()):
		return false
	case s.maybeSingleActive && stalled < s.prefetch:
		return false // the next consumer's handlers could start beside one of ours
	default:
		return c.cloggedSubscriptions.Load() < maxSubscriptions-1
	}
}

// endClogged cancels s as a pause does, and closes it when its copies are confirmed. It returns a
// nil subscription. After an error, or at a shutdown, s is returned to the caller.
func (c *Subscriber) endClogged(ctx context.Context, s *subscription) (*subscription, error) {
	err := c.cancelThenDrain(ctx, s)
	switch {
	case ctx.Err() != nil:
		return s, nil //nolint:nilerr // the shutdown takes over
	case err != nil:
		s.close()
		return s, err
	}
	c.cloggedSubscriptions.Add(1)
	c.closingSubscriptions.Go(func() {
		c.closeWhenSettled(ctx, s)
		c.cloggedSubscriptions.Add(-1)
		c.signalStall()
	})
	return nil, nil //nolint:nilnil // see above
}

// holdsTooMany reports whether earlier subscriptions have so many messages in progress that the
// next one must wait. Stalled copies are left out, up to their own limit.
func (c *Subscriber) holdsTooMany() bool {
	prefetch := int64(c.config.Prefetch)
	stalled := min(c.stalledCopies.Load(), (maxSubscriptions-1)*prefetch)
	return c.inProgress.Load()-stalled >= prefetch
}
