//nolint:thelper // they are tests
package laddertest_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// A limitedCustomers consumes the queue "work" under a rate limit. A message's body is its key.
// Keys that begin with "down" are unavailable during the outage.
type limitedCustomers struct {
	broker      *laddertest.Broker
	recoversAt  time.Time
	down        error
	failedCalls int
	waits       map[string][]time.Duration // of the handled messages, by their Type
}

func newLimitedCustomers(b *laddertest.Broker, config ladder.ConsumerConfig, outage time.Duration) *limitedCustomers {
	c := &limitedCustomers{
		broker:     b,
		recoversAt: time.Now().Add(outage),
		down:       ladder.Unavailable(errDown),
		waits:      map[string][]time.Duration{},
	}
	config.Queue = "work"
	config.Key = keyInBody
	config.Connection = &ladder.Connection{Logger: slog.New(slog.DiscardHandler)}
	b.Consume(config, c.handle)
	return c
}

func (c *limitedCustomers) handle(_ context.Context, d *ladder.Delivery) error {
	if strings.HasPrefix(keyInBody(d), "down") && time.Now().Before(c.recoversAt) {
		c.failedCalls++
		return c.down
	}
	c.waits[d.Type] = append(c.waits[d.Type], time.Since(d.Timestamp))
	return nil
}

// send enqueues count messages of a type, one at each interval, for the keys in turn.
func (c *limitedCustomers) send(messageType string, count int, interval time.Duration, keys []string) {
	for i := range count {
		c.broker.Enqueue("work", amqp.Publishing{Type: messageType, Body: []byte(keys[i%len(keys)]), Timestamp: time.Now()})
		c.broker.Advance(interval)
	}
}

func numberedKeys(prefix string, count int) (keys []string) {
	for i := range count {
		keys = append(keys, fmt.Sprint(prefix, i))
	}
	return keys
}

func TestDeadCustomersLeaveTheRateToHealthyOnes(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		c := newLimitedCustomers(b, ladder.ConsumerConfig{RateLimit: ladder.Rate{Messages: 10, Per: time.Minute}}, 24*time.Hour)
		healthy := numberedKeys("healthy", 20)
		c.send("backlog", 50, 0, numberedKeys("down", 5))
		c.send("first hour", 180, 20*time.Second, healthy)
		c.failedCalls = 0
		c.send("second hour", 180, 20*time.Second, healthy)
		b.Advance(time.Minute)
		require.Len(t, c.waits["second hour"], 180)
		assert.Less(t, slices.Max(c.waits["second hour"]), time.Minute)
		assert.InDelta(t, 600/4, c.failedCalls, 30)
	})
}

func TestShortOutageOfManyCustomersStaysShortUnderARateLimit(t *testing.T) {
	t.Parallel()
	down := numberedKeys("down", 149)
	for name, keys := range map[string][]string{
		"all are down":   down,
		"one is healthy": slices.Concat(down, []string{"healthy"}),
	} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			c := newLimitedCustomers(b, ladder.ConsumerConfig{RateLimit: ladder.Rate{Messages: 20}}, 15*time.Second)
			c.down = ladder.UnavailableFor(errDown, time.Second) // holds back each key at once
			c.send("outage", 150, time.Second/20, keys)
			b.Advance(time.Until(c.recoversAt) + 20*time.Second)
			assert.Len(t, c.waits["outage"], 150, name)
		})
	}
}

func TestMessagesAfterAnOutageDoNotBecomeTooOldUnderARateLimit(t *testing.T) {
	t.Parallel()
	// The outages end at different times of the gap between two probes.
	for extra := time.Duration(0); extra < 2*time.Minute; extra += 20 * time.Second {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			config := ladder.ConsumerConfig{RateLimit: ladder.Rate{Messages: 10, Per: time.Minute}, MaxAge: 4 * time.Minute}
			outage := 30*time.Minute + extra
			c := newLimitedCustomers(b, config, outage)
			keys := append(numberedKeys("down", 4), "healthy")
			const interval = 20 * time.Second
			c.send("outage", int(outage/interval), interval, keys)
			c.send("afterwards", 15, interval, keys)
			b.Drain()
			assert.Len(t, c.waits["afterwards"], 15, outage)
		})
	}
}
