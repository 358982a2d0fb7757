package sim_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder"
)

// This file tests consumers whose copies of interrupted messages get no confirms.

const (
	stalledPrefetch = 20
	alarmLength     = 10 * time.Minute
)

// runDuringAlarm starts a consumer of interrupted messages, which have a backlog behind them.
func (s workSite) runDuringAlarm(interrupted, backlog int) (handled *atomic.Int64) {
	s.config.Prefetch = stalledPrefetch
	s.sendCounted(interrupted, defaultDeliveryLimit-1)
	s.sendCounted(backlog, 0)
	s.broker.update(func() { s.broker.alarm.extend(alarmLength) })
	handled = new(atomic.Int64)
	s.run(func(context.Context, *ladder.Delivery) error {
		time.Sleep(10 * time.Millisecond)
		handled.Add(1)
		return nil
	})
	return handled
}

func TestBacklogIsHandledWhileCopiesWaitForAnAlarm(t *testing.T) {
	t.Parallel()
	const backlog = 500
	for name, configure := range map[string]func(*ladder.ConsumerConfig){
		"defaults":      func(*ladder.ConsumerConfig) {},
		"a rate limit":  func(c *ladder.ConsumerConfig) { c.RateLimit = ladder.Rate{Messages: 10} },
		"keys":          func(c *ladder.ConsumerConfig) { c.Key = func(*ladder.Delivery) string { return "" } },
		"single active": func(c *ladder.ConsumerConfig) { c.QueueArguments = amqp.Table{"x-single-active-consumer": true} },
	} {
		for _, version := range []string{oldVersion, newVersion} {
			for _, interrupted := range []int{2 * stalledPrefetch, 2*stalledPrefetch - 1} {
				t.Run(fmt.Sprint(name, ", ", version, ", ", interrupted), func(t *testing.T) {
					t.Parallel()
					withWorkSite(t, ladder.Config{}, func(s workSite) {
						s.broker.update(func() { s.broker.version = version })
						configure(&s.config)
						handled := s.runDuringAlarm(interrupted, backlog)
						time.Sleep(alarmLength / 2)
						assert.EqualValues(s.t, backlog, handled.Load())

						time.Sleep(alarmLength)
						assert.GreaterOrEqual(s.t, handled.Load(), int64(backlog+interrupted), "a copy can be sent twice")
						assert.Zero(s.t, s.countRequeued(0))
						assert.Equal(s.t, 1, s.countConsumingChannels())
					})
				})
			}
		}
	}
}

func TestCopiesThatWaitForAnAlarmAreLimited(t *testing.T) {
	t.Parallel()
	withWorkSite(t, ladder.Config{}, func(s workSite) {
		const interrupted = 30 * stalledPrefetch
		handled := s.runDuringAlarm(interrupted, 0)
		time.Sleep(alarmLength - time.Minute)
		_, unacked := s.count()
		assert.Equal(s.t, 10*stalledPrefetch, unacked)
		assert.Equal(s.t, 10, s.countConsumingChannels())

		time.Sleep(alarmLength)
		assert.GreaterOrEqual(s.t, handled.Load(), int64(interrupted))
	})
}

// countConsumingChannels returns the number of open channels that have subscribed with a prefetch.
func (s workSite) countConsumingChannels() (n int) {
	s.broker.update(func() {
		for _, c := range s.broker.connections {
			for _, ch := range c.channels {
				if !ch.closed && ch.consumerTag != "" && ch.prefetch > 0 {
					n++
				}
			}
		}
	})
	return n
}
