package consume

import (
	"context"
	"errors"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/gate"
)

// If messages have keys, they pass through a gate.Scheduler between their delivery and their
// handler. Messages in the scheduler are unstarted, like any others that were prefetched.

// A KeyFunc returns a message's key, and the Handler for that message. deferredUntil is zero unless
// the message returns from a deferral.
type KeyFunc func(amqp.Delivery) (key string, deferredUntil time.Time, handle Handler)

// A wakeup makes subscription.next return errWoken. The zero value never does.
type wakeup struct {
	changed <-chan struct{}
	timeout <-chan time.Time
}

var errWoken = errors.New("a waiting message may be able to start")

// nextByKey is like nextInOrder. Meanwhile, it defers messages whose keys are held or busy.
func (c *Subscriber) nextByKey(ctx context.Context, s *subscription) (job, gate.Permit, error) {
	maxWait := s.maxPermitWait / 2
	if s.draining {
		maxWait = 0 // handling all of a large prefetch would make a pause slow
	}
	for ctx.Err() == nil {
		if s.contexts.Channel.Err() != nil {
			return job{}, gate.Permit{}, s.closeErr
		}
		switch step := s.scheduler.Next(maxWait); {
		case step.Permit.Deferral() > 0:
			c.startDeferral(s, step.Message, step.Permit)
		case step.CanStart:
			permit, err := c.acquirePermit(ctx, s)
			if j, tied := s.scheduler.Start(permit); tied.Granted() || !permit.Granted() {
				return j, tied, err
			}
			permit.Refund()
		default:
			if more, err := c.receiveOrWait(ctx, s, step); !more {
				return job{}, gate.Permit{}, err
			}
		}
	}
	return job{}, gate.Permit{}, nil
}

// receiveOrWait adds the next delivery to the scheduler, unless the step's wait ends first. It
// returns false if the subscription has no messages left.
func (c *Subscriber) receiveOrWait(ctx context.Context, s *subscription, step gate.Step[job]) (more bool, _ error) {
	wake := wakeup{changed: step.Changed}
	if step.Wait != gate.UnknownWait {
		wake.timeout = time.After(step.Wait)
	}
	raw, settled, err := s.next(ctx, wake)
	if settled != nil {
		key, deferredUntil, handle := c.config.Key(raw)
		s.scheduler.Add(key, deferredUntil, job{raw, settled, handle})
	}
	if errors.Is(err, errWoken) {
		return true, nil
	}
	return settled != nil, err
}

// startDeferral republishes a message in the background. That takes none of the handler slots.
func (c *Subscriber) startDeferral(s *subscription, j job, permit gate.Permit) {
	wantsAnother := s.oneShot && !s.draining // the subscription has yet to start its one handler
	if s.oneShot && s.draining {
		s.handlersStarted++ // the ack stays delayed, so s must be replaced if the pause ends
	}
	if s.isNearLimit(j.raw) {
		s.nearLimitTags.Store(j.raw.DeliveryTag, true)
	}
	c.inProgress.Add(1)
	s.unsettled.Go(func() {
		defer c.inProgress.Add(-1)
		defer j.settled()
		j.handle(s.contexts, j.raw, permit, func() {})
		if wantsAnother && s.contexts.Running.Err() == nil {
			s.acks.flush()
		}
	})
}
