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

// errDue ends work when the consumer may come back. The subscription is still open.
var errDue = errors.New("it is time to come back to the shared connection")

// workAndComeBack is work, but replaces a stint on the consumer's own connection after a while.
func (c *Subscriber) workAndComeBack(ctx context.Context, via *connpool.Consumer, st *stint, start <-chan struct{}) (*subscription, error) {
	for {
		staying, end := context.WithCancel(ctx)
		approached := make(chan *session.Session, 1)
		go func() {
			defer end()
			approached <- via.Approach(staying)
		}()
		s, err := c.work(ctx, staying, st, start)
		end()
		shared := <-approached
		if !errors.Is(err, errDue) {
			if shared != nil {
				via.StayAway(ctx)
			}
			return s, err
		}
		next, err := c.start(ctx, shared)
		if err != nil {
			via.StayAway(ctx)
			st.first = s
			continue
		}
		if s != nil {
			c.handOver(ctx, s)
		}
		via.ComeBack(ctx)
		c.config.Logger.Info("ladder: consumer is back on the shared connection", "queue", c.config.Queue)
		st = next
	}
}

// handOver starts the messages that a subscription has, and ends it in the background.
func (c *Subscriber) handOver(ctx context.Context, s *subscription) {
	s.held.hold()
	patient, cancel := context.WithTimeout(ctx, s.patience)
	defer cancel()
	err := c.takeLast(patient, s)
	c.dismiss(ctx, s, s.takesTurns && !errors.Is(err, errUnsuited))
}

// FirstStay returns how long the consumer keeps its first connection of its own.
func (c *Subscriber) FirstStay() time.Duration { return c.firstStay }

// SetFirstStay changes that time. Tests call it before the consumer runs.
func (c *Subscriber) SetFirstStay(d time.Duration) { c.firstStay = d }
