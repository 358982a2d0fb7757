package sim_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder"
)

// This file tests outages and waits that are longer than those of the seeded scenarios.

func TestReplicasOfAQuietQueueFailNoMessageInAnOutage(t *testing.T) {
	t.Parallel()
	withWorkSite(t, ladder.Config{}, func(s workSite) {
		const outage = 20 * time.Minute
		began := time.Now()
		var handledAttempt atomic.Int64
		for range 3 {
			s.run(func(_ context.Context, d *ladder.Delivery) error {
				if time.Since(began) < outage {
					return ladder.Unavailable(errHandler)
				}
				handledAttempt.Store(int64(d.Attempt))
				return nil
			})
		}
		s.send(1)
		time.Sleep(outage + 2*time.Minute)
		assert.EqualValues(s.t, 2, handledAttempt.Load())
	})
}

func TestHangingProbeIsNotTheLast(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*ladder.ConsumerConfig){
		"default":       func(*ladder.ConsumerConfig) {},
		"key":           func(c *ladder.ConsumerConfig) { c.Key = func(*ladder.Delivery) string { return "" } },
		"single active": func(c *ladder.ConsumerConfig) { c.QueueArguments = singleActiveQueue() },
	} {
		withWorkSite(t, ladder.Config{}, func(s workSite) {
			change(&s.config)
			var calls, handled atomic.Int64
			s.run(func(ctx context.Context, d *ladder.Delivery) error {
				switch calls.Add(1) {
				case 1:
					return ladder.UnavailableFor(errHandler, time.Second)
				case 2:
					return untilInterrupted(ctx, d)
				}
				handled.Add(1)
				return nil
			})
			s.send(1)
			time.Sleep(10 * time.Second)
			s.send(20)
			time.Sleep(40 * time.Second)
			assert.Zero(s.t, handled.Load(), name)
			time.Sleep(3 * time.Minute)
			assert.EqualValues(s.t, 20, handled.Load(), name)
		})
	}
}

func singleActiveQueue() amqp.Table {
	return amqp.Table{"x-queue-type": "quorum", "x-single-active-consumer": true}
}

// A policy can delete a quorum queue that has had no consumer for some time.
func TestWaitingConsumerKeepsItsQueueInUse(t *testing.T) {
	t.Parallel()
	hourly := ladder.Rate{Messages: 1, Per: time.Hour}
	for name, c := range map[string]struct {
		rate      ladder.Rate
		arguments amqp.Table
		result    error
		visits    int
	}{
		"hold":                {result: ladder.UnavailableFor(errHandler, time.Hour), visits: 10},
		"rate":                {rate: hourly, visits: 10},
		"single active, rate": {rate: hourly, arguments: singleActiveQueue()},
	} {
		withWorkSite(t, ladder.Config{}, func(s workSite) {
			s.config.RateLimit, s.config.QueueArguments = c.rate, c.arguments
			var calls atomic.Int64
			s.run(func(context.Context, *ladder.Delivery) error {
				calls.Add(1)
				return c.result
			})
			s.send(1)
			time.Sleep(time.Second)
			s.send(3)
			time.Sleep(10 * time.Second)
			began := time.Now()
			time.Sleep(5 * time.Minute)
			visits := 0
			s.broker.update(func() {
				for _, d := range s.checker.deliveries {
					assert.Zero(s.t, d.deliveryCount, name)
					if d.sent.After(began) {
						visits++
					}
				}
			})
			assert.Equal(s.t, c.visits, visits, name)
			assert.EqualValues(s.t, 1, calls.Load(), name)
			_, unacked := s.count()
			assert.Zero(s.t, unacked, name)
		})
	}
}
