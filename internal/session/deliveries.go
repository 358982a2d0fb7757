package session

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// This file tells whether the unacknowledged deliveries of Session.Channel still belong to the
// session. Its methods are only for sessions that [Open] returns.

// ErrDeliveriesLost means that the broker has taken back a session's unacknowledged deliveries, or
// is about to. It wraps ErrNotConnected, but leaves out that error's text.
var ErrDeliveriesLost = fmt.Errorf("stopped sending copies, because the originals go back into their queue, so try again%.0w", ErrNotConnected)

// deliveryState is what a session knows about its deliveries.
type deliveryState struct {
	cancelled atomic.Bool // the broker has cancelled a consumer

	mu       sync.Mutex // guards lastPing, and is held during a ping
	lastPing time.Time  // when the last ping that the broker has answered was sent
}

// watchCancellations returns when the channel closes. RabbitMQ cancels a consumer if its queue is
// deleted or down, and since 4.3 also after consumer_timeout. The channel then stays open.
func (d *deliveryState) watchCancellations(tags <-chan string) {
	for range tags {
		d.cancelled.Store(true)
	}
}

// HasLostDeliveries reports whether the deliveries are known to be lost, without a round trip.
func (s *Session) HasLostDeliveries() bool {
	return s.deliveries.cancelled.Load() || s.Closed() || s.Channel.IsClosed()
}

// CheckDeliveries returns ErrDeliveriesLost unless s still has its deliveries, so that their copies
// may be sent on the publisher's session.
//
// If the publisher has reconnected, the cause may have ended s too. A machine that has slept, for
// example, can notice one lost connection long before the other. So CheckDeliveries pings the
// broker once for each publisher that is newer than s. Otherwise it takes no round trip.
func (s *Session) CheckDeliveries(ctx context.Context, publisher *Session) error {
	err := s.pingOnceAfter(ctx, publisher.openedAt)
	switch {
	case s.Closed() || s.Channel.IsClosed():
		// The reason is only text, or a caller could take it for the refusal of a publish.
		return fmt.Errorf("%w: %s", ErrDeliveriesLost, s.Err().Error())
	case s.deliveries.cancelled.Load():
		return fmt.Errorf("%w: their queue was deleted or is down, or its consumer_timeout has passed", ErrDeliveriesLost)
	case err != nil:
		return fmt.Errorf("%w: %s", ErrDeliveriesLost, err.Error())
	}
	return nil
}

// pingOnceAfter makes a round trip, unless the session is known to have worked after t.
func (s *Session) pingOnceAfter(ctx context.Context, t time.Time) error {
	d := &s.deliveries
	d.mu.Lock()
	defer d.mu.Unlock()
	if !s.openedAt.Before(t) || !d.lastPing.Before(t) {
		return nil
	}
	restore := s.suspendThrottle() // the answer comes behind the prefetched deliveries
	defer restore()
	sentAt := time.Now()
	// Session.Channel may be in the middle of another call, so open and close a second channel.
	if err := s.Do(ctx, func(*amqp.Channel) error { return nil }); err != nil {
		return err
	}
	d.lastPing = sentAt
	return nil
}
