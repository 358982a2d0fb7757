package sim_test

import (
	"cmp"
	"errors"
	"time"

	"github.com/rabbitladder/ladder"
)

// This file has the invariants for the end of a consumer's Run.

const (
	defaultShutdownTimeout = 20 * time.Second
	closingLimit           = 10 * time.Second // for the connections, after the ShutdownTimeout
)

// hasGivenUp reports whether a consumer that stops no longer waits for its handlers and their
// retries, which get nine tenths of the ShutdownTimeout.
func (s *scenario) hasGivenUp(consumer *client) bool {
	timeout := cmp.Or(s.shutdownTimeout, defaultShutdownTimeout)
	return consumer.stopping && time.Since(consumer.stopBegan) >= timeout*9/10
}

func (c *checker) runReturned(consumer *client, err error, wasReady bool) {
	s := c.scenario
	switch {
	case err == nil:
	case !wasReady && consumer.stopping && errors.Is(err, ladder.ErrNotConnected):
	case s.shutdownTimeout > 0 && errors.Is(err, ladder.ErrShutdownTimeout):
	default:
		c.history.failf("%s stopped with an error: %v", consumer.name, err)
	}
	limit := cmp.Or(s.shutdownTimeout, defaultShutdownTimeout) + closingLimit
	if took := time.Since(consumer.stopBegan); consumer.stopping && took > limit {
		c.history.failf("%s took %v to stop", consumer.name, took)
	}
}

// checkNothingIsOpen checks that a consumer has left its queue, and keeps none of its messages.
func (c *checker) checkNothingIsOpen(b *broker, consumer *client) {
	for _, conn := range b.connections {
		if conn.client != consumer || consumer.dead {
			continue
		}
		for _, ch := range conn.channels {
			isSubscribed := ch.queue != nil && ch.queue.name == workQueue
			if isSubscribed || len(ch.unacked) > 0 {
				c.history.failf("%v is open after Run has returned, with %d messages", ch, len(ch.unacked))
			}
		}
	}
}

func (c *checker) bound(ch *channel, b binding) {
	isLate := c.scenario.has(writesHang, alarm) // the broker can read a call long after it was sent
	if b.leadsTo(workQueue) && ch.connection.client.hasStopped() && !isLate {
		c.history.failf("%v bound its queue with the key %q after Run had returned", ch, b.key)
	}
}

func (c *checker) subscribed(ch *channel, q *queue) {
	if q.isRoster() {
		c.joins = append(c.joins, join{consumer: ch.connection.client, at: time.Now()})
	}
	if q.name == workQueue && ch.connection.client.hasStopped() {
		c.history.failf("%v subscribed after Run had returned", ch)
	}
}

func (c *client) hasStopped() bool { return !c.stopEnded.IsZero() && isPast(c.stopEnded) }
