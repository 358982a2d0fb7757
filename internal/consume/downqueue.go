package consume

import (
	"context"
	"fmt"
	"time"

	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/session"
)

// This file waits for a classic queue whose node is down. With Khepri, the broker answers a
// subscription to such a queue when the node is back, or refuses it after about 66 seconds. Only
// the subscription's channel is blocked meanwhile, so the wait must not end the shared session.

// slowAnswer is how long a queue may take to accept a subscription before it seems to be down.
const slowAnswer = 2 * time.Second

func (c *Subscriber) mayBeClassic(ep *epoch) bool {
	info := ep.queueInfo
	unknown := info.Arguments == nil && declare.NameHidesType(c.config.Queue, ep.session.VHost())
	return info.Classic || info.Ephemeral || unknown
}

// awaitQueue calls consume without a timeout. The consumer is unhealthy while the answer is
// overdue.
func (c *Subscriber) awaitQueue(ctx context.Context, on *session.Session, consume func() error) error {
	answer := make(chan error, 1)
	go func() { answer <- consume() }()
	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		return <-answer
	case <-time.After(slowAnswer):
	}
	down := fmt.Errorf("queue %s does not answer, and its node may be down", c.config.Queue)
	c.setHealthErr(session.NotConnected(down))
	c.config.Logger.Warn("ladder: not consuming, waiting for the queue", "queue", c.config.Queue, "error", down)
	c.closeBound()
	go c.pause.probeNode(ctx, on) // a node that has lost its peers can't reach their queues either
	err := <-answer
	if err == nil {
		c.setHealthErr(nil)
	}
	return err
}
