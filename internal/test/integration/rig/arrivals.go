package rig

import (
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/patience"
)

// Arrivals collects the messages of some queues.
type Arrivals struct {
	mu  sync.Mutex
	all []Arrival
}

// An Arrival is a message that a test's own consumer received.
type Arrival struct {
	*ladder.Delivery
	From string
	At   time.Time
}

// Collect consumes queues until the test ends.
func Collect(tb testing.TB, ch *amqp.Channel, l *ladder.Ladder, queues ...string) *Arrivals {
	tb.Helper()
	require.NoError(tb, ch.Qos(1000, 0, false))
	c := &Arrivals{}
	for _, queue := range queues {
		deliveries, err := ch.Consume(queue, "", false, false, false, false, nil)
		require.NoError(tb, err)
		go func() {
			for d := range deliveries {
				c.Add(l.ParseDelivery(d), queue)
				if d.Ack(false) != nil {
					return
				}
			}
		}()
	}
	return c
}

// Add records that a message has just arrived from a queue.
func (c *Arrivals) Add(d *ladder.Delivery, queue string) {
	a := Arrival{Delivery: d, From: queue, At: time.Now()}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.all = append(c.all, a)
}

// WaitFor waits until n different messages have arrived, and returns all arrivals.
func (c *Arrivals) WaitFor(tb testing.TB, n int) []Arrival {
	tb.Helper()
	var list []Arrival
	require.EventuallyWithT(tb, func(t *assert.CollectT) {
		list = c.List()
		ids := map[string]bool{}
		for _, a := range list {
			ids[a.MessageId] = true
		}
		assert.GreaterOrEqual(t, len(ids), n, "messages arrived")
	}, patience.Limit, 20*time.Millisecond, brokertest.LostOrEarly+"not all have arrived")
	return list
}

// List returns the arrivals so far.
func (c *Arrivals) List() []Arrival {
	c.mu.Lock()
	defer c.mu.Unlock()
	return append([]Arrival(nil), c.all...)
}

// Different returns the number of different messages that have arrived.
func (c *Arrivals) Different() int {
	ids := map[string]bool{}
	for _, a := range c.List() {
		ids[a.MessageId] = true
	}
	return len(ids)
}

// AllArrived waits until the given number of different messages have arrived at several places in
// total. It checks that none was early, and returns the number of duplicates.
func AllArrived(t *testing.T, want int, all ...*Arrivals) (doubled int) {
	t.Helper()
	var list []Arrival
	times := map[string]int{}
	require.Eventually(t, func() bool {
		list = nil
		clear(times)
		for _, a := range all {
			list = append(list, a.List()...)
		}
		for _, a := range list {
			times[a.MessageId]++
		}
		return len(times) == want
	}, 5*patience.Limit, 50*time.Millisecond, brokertest.LostOrEarly+"of %d messages not all have arrived", want)
	RequireOnTime(t, list)
	return len(list) - want
}

// RequireOnTime checks that no message came before it was due, by its header. Broker, publisher and
// consumer share this machine's clock.
func RequireOnTime(tb testing.TB, list []Arrival) {
	tb.Helper()
	for _, a := range list {
		require.False(tb, a.NotBefore.IsZero(), "message %s has no ladder-not-before", a.MessageId)
		require.False(tb, a.At.Before(a.NotBefore), brokertest.LostOrEarly+"message %s came %v early", a.MessageId, a.NotBefore.Sub(a.At))
	}
}
