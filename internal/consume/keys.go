package consume

import (
	"context"
	"errors"
	"time"

	"github.com/rabbitladder/ladder/internal/gate"
)

// If messages have customer keys (ConsumerConfig.Key), they pass through a gate.Scheduler between
// their delivery and their handler. Messages in the scheduler are unstarted, like any others that
// were prefetched.

// A wakeup makes Subscriber.next return errWoken. The zero value never does.
type wakeup struct {
	changed <-chan struct{}
	timeout <-chan time.Time
}

var errWoken = errors.New("a waiting message may be able to start")

// looksAhead reports whether messages are received and deferred even while all handlers are busy.
// With Concurrency 1 there is no handler to share, so messages keep their order.
func (c *Subscriber) looksAhead(s *subscription) bool {
	return c.config.ByKey && c.config.Concurrency > 1 && s.prefetch > c.config.Concurrency+1
}

// nextByKey is like nextInOrder. Meanwhile, it defers the messages whose keys can't start them
// soon.
func (c *Subscriber) nextByKey(ctx context.Context, s *subscription) (*job, gate.Permit, error) {
	for {
		if ok, err := c.awaitStart(ctx, s); !ok {
			return nil, gate.Permit{}, err
		}
		permit, err := c.acquirePermit(ctx, s)
		if j, tied := s.scheduler.Start(permit); tied.Granted() || !permit.Granted() {
			return j, tied, err
		}
		permit.Refund()
	}
}

// awaitStart follows the scheduler's steps until a message can start. If the subscription ends
// first, awaitStart returns false and the error for dispatch to return.
func (c *Subscriber) awaitStart(ctx context.Context, s *subscription) (ok bool, _ error) {
	maxWait := s.maxPermitWait / 2
	if s.draining {
		maxWait = 0 // handling all of a large prefetch would make a pause slow
	}
	for ctx.Err() == nil {
		if s.contexts.Channel.Err() != nil {
			return false, s.closeErr
		}
		switch step := s.scheduler.Next(maxWait); step.Action {
		case gate.Start:
			return true, nil
		case gate.Defer:
			c.startDeferral(s, step)
		case gate.Receive:
			if more, err := c.receiveOrWait(ctx, s, step); !more {
				return false, err
			}
		case gate.Sleep:
			select {
			case <-time.After(step.Wait):
			case <-step.Changed:
			case <-s.contexts.Channel.Done():
			case <-ctx.Done():
			}
		}
	}
	return false, nil
}

// receiveOrWait adds the next delivery to the scheduler, unless the step's wait ends first. It
// returns false if the subscription has no messages left.
func (c *Subscriber) receiveOrWait(ctx context.Context, s *subscription, step gate.Step[*job]) (more bool, _ error) {
	wake := wakeup{changed: step.Changed}
	if step.Wait != gate.UnknownWait {
		wake.timeout = time.After(step.Wait)
	}
	j, err := c.next(ctx, s, wake)
	if j != nil {
		s.scheduler.Add(c.messageOf(j).Arrival(), j)
	}
	if errors.Is(err, errWoken) {
		return true, nil
	}
	return j != nil, err
}

// startDeferral republishes a message in the background. That takes none of the handler slots.
func (c *Subscriber) startDeferral(s *subscription, step gate.Step[*job]) {
	reason := reasonOf(step)
	if s.draining && reason != ForLimit { // a limit's deferral is long, and must not count as late
		reason = ForPause
	}
	j := step.Message
	c.settleInBackground(s, j, func() { j.message.Defer(s.contexts, step.Wait, reason) })
}

// settleInBackground calls settle, which acks or nacks a message without calling its handler.
func (c *Subscriber) settleInBackground(s *subscription, j *job, settle func()) {
	wantsAnother := s.oneShot && !s.draining // the subscription has yet to start its one handler
	if s.oneShot && s.draining {
		s.handlersStarted++ // the ack stays delayed, so s must be replaced if the pause ends
	}
	if s.isNearLimit(j) {
		s.nearLimitTags.Store(j.raw.DeliveryTag, true)
	}
	c.inProgress.Add(1)
	s.unsettled.Go(func() {
		defer c.inProgress.Add(-1)
		defer j.settled()
		settle()
		if wantsAnother && s.contexts.Running.Err() == nil {
			s.acks.flush()
		}
	})
}
