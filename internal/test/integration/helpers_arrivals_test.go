package integration_test

import (
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/patience"
)

// arrivals collects the messages of some queues.
type arrivals struct {
	mu  sync.Mutex
	all []arrival
}

// An arrival is a message that a test's own consumer received.
type arrival struct {
	*ladder.Delivery
	queue string
	at    time.Time
}

// collect consumes queues until the test ends.
func collect(tb testing.TB, ch *amqp.Channel, l *ladder.Ladder, queues ...string) *arrivals {
	tb.Helper()
	require.NoError(tb, ch.Qos(1000, 0, false))
	c := &arrivals{}
	for _, queue := range queues {
		deliveries, err := ch.Consume(queue, "", false, false, false, false, nil)
		require.NoError(tb, err)
		go func() {
			for d := range deliveries {
				a := arrival{Delivery: l.ParseDelivery(d), queue: queue, at: time.Now()}
				c.mu.Lock()
				c.all = append(c.all, a)
				c.mu.Unlock()
				if d.Ack(false) != nil {
					return
				}
			}
		}()
	}
	return c
}

// waitFor waits until n different messages have arrived, and returns all arrivals.
func (c *arrivals) waitFor(tb testing.TB, n int) []arrival {
	tb.Helper()
	var list []arrival
	require.EventuallyWithT(tb, func(t *assert.CollectT) {
		list = c.list()
		ids := map[string]bool{}
		for _, a := range list {
			ids[a.MessageId] = true
		}
		assert.GreaterOrEqual(t, len(ids), n, "messages arrived")
	}, patience.Limit, 20*time.Millisecond, lostOrEarly+"not all have arrived")
	return list
}

func (c *arrivals) list() []arrival {
	c.mu.Lock()
	defer c.mu.Unlock()
	return append([]arrival(nil), c.all...)
}

// different returns the number of different messages that have arrived.
func (c *arrivals) different() int {
	ids := map[string]bool{}
	for _, a := range c.list() {
		ids[a.MessageId] = true
	}
	return len(ids)
}

// allArrived waits until the given number of different messages have arrived at several places in
// total. It checks that none was early, and returns the number of duplicates.
func allArrived(t *testing.T, want int, all ...*arrivals) (doubled int) {
	t.Helper()
	var list []arrival
	times := map[string]int{}
	require.Eventually(t, func() bool {
		list = nil
		clear(times)
		for _, a := range all {
			list = append(list, a.list()...)
		}
		for _, a := range list {
			times[a.MessageId]++
		}
		return len(times) == want
	}, 5*patience.Limit, 50*time.Millisecond, lostOrEarly+"of %d messages not all have arrived", want)
	requireOnTime(t, list)
	return len(list) - want
}

// requireOnTime checks that no message came before it was due, by its header. Broker, publisher and
// consumer share this machine's clock.
func requireOnTime(tb testing.TB, list []arrival) {
	tb.Helper()
	for _, a := range list {
		require.False(tb, a.NotBefore.IsZero(), "message %s has no ladder-not-before", a.MessageId)
		require.False(tb, a.at.Before(a.NotBefore), lostOrEarly+"message %s came %v early", a.MessageId, a.NotBefore.Sub(a.at))
	}
}
