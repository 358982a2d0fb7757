package consume

import (
	"context"
	"errors"
	"time"

	"github.com/rabbitladder/ladder/internal/connpool"
	"github.com/rabbitladder/ladder/internal/session"
)

// Consumers share one connection, but a consumer that may break it moves to a connection of its own
// for a while. This file makes such a consumer leave and rejoin the shared connection.

// changeConnection moves the consumer if its last start or epoch has failed with an error that
// calls for it. ep is nil if the start has failed. The result says whether the queue may be in the
// middle of its deletion, so that the next start needs a borrowed connection.
//
// RabbitMQ deletes a quorum queue in two steps: it stops the members, which cancels the consumers,
// and then removes the queue's record. A subscription in between closes the whole connection with
// 541. A cancelled consumer therefore borrows a connection. It gives that connection back after any
// failure, so that it keeps none while its queue is missing. If the failure has broken the
// connection, the deletion may still be going on, and the next start borrows a new one.
func (c *Subscriber) changeConnection(ctx context.Context, conn *connpool.Consumer, ep *epoch, err error) (mustBorrow bool) {
	cancelled := errors.Is(err, errConsumerCancelled) && !ep.traits.seemsClassic
	if conn.GiveBack(ctx) {
		return cancelled || session.BreaksSession(err)
	}
	if conn.MoveToOwnConnection(ctx, err) {
		c.config.Logger.Warn("ladder: consumer leaves the shared connection and opens its own", "queue", c.config.Queue)
	}
	return cancelled
}

// errRejoinDue means that it is time to rejoin. The old subscription is still open.
var errRejoinDue = errors.New("it is time to come back to the shared connection")

// runAndRejoin calls runEpoch, and moves the consumer to the shared connection after the rejoin
// delay. The new subscription opens before the old one ends, so that a temporary queue is never
// without a consumer. If the move fails, the old subscription continues.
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

// drainForRejoin starts handlers for the prefetched messages of the old subscription, and then ends
// the subscription in the background.
func (c *Subscriber) drainForRejoin(ctx context.Context, s *subscription) {
	s.acks.delay()
	limited, cancel := context.WithTimeout(ctx, s.maxPermitWait)
	defer cancel()
	err := c.drain(limited, s)
	c.endInBackground(ctx, s, s.maybeSingleActive && !errors.Is(err, errResubscribe))
}

// RejoinDelay returns the minimum time that the consumer spends on a connection of its own.
func (c *Subscriber) RejoinDelay() time.Duration { return c.rejoinDelay }

// SetRejoinDelay changes RejoinDelay. Tests call it before the consumer runs.
func (c *Subscriber) SetRejoinDelay(d time.Duration) { c.rejoinDelay = d }
