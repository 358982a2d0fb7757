package consume

import (
	"context"
	"errors"
	"time"

	"github.com/rabbitladder/ladder/internal/connpool"
	"github.com/rabbitladder/ladder/internal/session"
)

// This file brings a consumer from its own connection back to the shared one. It subscribes there
// first, so a failure disturbs no message, and a temporary queue is never without a consumer.

// errRejoinDue ends work when the consumer may come back. The subscription is still open.
var errRejoinDue = errors.New("it is time to come back to the shared connection")

// runAndRejoin is work, but replaces a stint on the consumer's own connection after a while.
func (c *Subscriber) runAndRejoin(ctx context.Context, conn *connpool.Consumer, ep *epoch, start <-chan struct{}) (*subscription, error) {
	for {
		untilRejoin, end := context.WithCancel(ctx)
		rejoined := make(chan *session.Session, 1)
		go func() {
			defer end()
			rejoined <- conn.BeginRejoin(untilRejoin)
		}()
		s, err := c.runEpoch(ctx, untilRejoin, ep, start)
		end()
		shared := <-rejoined
		if !errors.Is(err, errRejoinDue) {
			if shared != nil {
				conn.PostponeRejoin(ctx)
			}
			return s, err
		}
		next, err := c.startEpoch(ctx, shared)
		if err != nil {
			conn.PostponeRejoin(ctx)
			ep.initial = s
			continue
		}
		if s != nil {
			c.drainForRejoin(ctx, s)
		}
		conn.CompleteRejoin(ctx)
		c.config.Logger.Info("ladder: consumer is back on the shared connection", "queue", c.config.Queue)
		ep = next
	}
}

// drainForRejoin starts the messages that a subscription has, and ends it in the background.
func (c *Subscriber) drainForRejoin(ctx context.Context, s *subscription) {
	s.delayedAcks.enable()
	limited, cancel := context.WithTimeout(ctx, s.maxPermitWait)
	defer cancel()
	err := c.drain(limited, s)
	c.endInBackground(ctx, s, s.maybeSingleActive && !errors.Is(err, errResubscribe))
}

// FirstStay returns how long the consumer keeps its first connection of its own.
func (c *Subscriber) FirstStay() time.Duration { return c.rejoinDelay }

// SetFirstStay changes that time. Tests call it before the consumer runs.
func (c *Subscriber) SetFirstStay(d time.Duration) { c.rejoinDelay = d }
