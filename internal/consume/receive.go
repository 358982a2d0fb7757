package consume

import (
	"context"
	"time"
)

// This file has the places where the dispatching goroutine waits for deliveries.

// takeSlot waits for a free handler. Meanwhile it screens deliveries, because handlers can hang
// through many lost connections. If it returns false, the error is the result of dispatch.
func (c *Subscriber) takeSlot(ctx context.Context, s *subscription) (ok bool, _ error) {
	for deliveries := s.deliveries; ; {
		select {
		case c.handlerSlots <- struct{}{}:
			return true, nil
		case raw, open := <-deliveries:
			if open && s.contexts.Channel.Err() == nil {
				c.screen(s, raw)
			} else {
				deliveries = nil
			}
		case <-s.contexts.Channel.Done():
			return false, s.closeErr
		case <-ctx.Done():
			return false, nil
		}
	}
}

// quietPeriod is how long to wait for a delivery before assuming that no more are in flight.
const quietPeriod = 100 * time.Millisecond

// next returns the next message to handle, or an error if the channel has closed or is clogged. If
// it returns neither, ctx has ended, or a cancelled or draining subscription is empty.
func (c *Subscriber) next(ctx context.Context, s *subscription, wake wakeup) (*job, error) {
	for deliveries := s.deliveries; ctx.Err() == nil; {
		if s.contexts.Channel.Err() != nil {
			return nil, s.closeErr
		}
		if j := s.takeNext(); j != nil {
			return j, nil
		}
		var poll, quiet <-chan time.Time
		switch {
		case len(s.inbox.jobs) > 0:
			poll = time.After(quietPeriod / 2)
		case s.scheduler.Len() > 0:
		case c.isClogged(s):
			return nil, errClogged
		case deliveries == nil:
			return nil, nil //nolint:nilnil // see above
		case s.draining && !s.cancelled.Load():
			quiet = time.After(quietPeriod)
		}
		select {
		case <-wake.changed:
			return nil, errWoken
		case <-wake.timeout:
			return nil, errWoken
		case <-quiet:
			return nil, nil //nolint:nilnil // see above
		case raw, open := <-deliveries:
			switch {
			case !open && s.cancelled.Load():
				deliveries = nil
			case !open || s.contexts.Channel.Err() != nil:
				<-s.contexts.Channel.Done()
			default:
				c.screen(s, raw)
			}
		case <-poll:
		case <-c.stallChanged:
		case <-s.contexts.Channel.Done():
		case <-ctx.Done():
		}
	}
	return nil, nil //nolint:nilnil // see above
}

// takeNext returns the received message that may start next, or nil.
func (s *subscription) takeNext() *job {
	if j := s.pending; j != nil {
		s.pending = nil
		return j
	}
	return s.inbox.take(s.handlers.len() > 0)
}
