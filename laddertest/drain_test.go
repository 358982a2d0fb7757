//nolint:thelper // the functions passed to laddertest.Run are tests, not helpers
package laddertest_test

import (
	"context"
	"errors"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// TestHandlerPublishes has a handler that publishes a message for another one.
func TestHandlerPublishes(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		orders, reminders := newRecorder(), newRecorder()
		publisher := b.Publisher()
		b.Consume(ladder.ConsumerConfig{Queue: "orders", Destinations: []string{"order.placed"}}, func(ctx context.Context, d *ladder.Delivery) error {
			_ = orders.handle(ctx, d)
			return publisher.PublishDelayed(ctx, "order.unpaid", 3*24*time.Hour, amqp.Publishing{Body: d.Body})
		})
		b.Consume(ladder.ConsumerConfig{Queue: "reminders", Destinations: []string{"order.unpaid"}}, reminders.handle)
		publish(t, b, "order.placed", 0, "42")
		b.Advance(3*24*time.Hour - time.Nanosecond)
		assert.Len(t, orders.seen, 1)
		assert.Empty(t, reminders.seen)
		b.Advance(time.Nanosecond)
		assert.Equal(t, []record{{3 * 24 * time.Hour, "reminders", "42", 1, 0}}, reminders.seen)
	})
}

// TestOrder shows that messages arrive by due time, then in the order of publishing, and late
// behind a slow handler.
func TestOrder(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		handler := newRecorder()
		consume := func(queue, destination string) {
			b.Consume(ladder.ConsumerConfig{Queue: queue, Destinations: []string{destination}}, func(ctx context.Context, d *ladder.Delivery) error {
				if string(d.Body) == "slow" {
					time.Sleep(10 * time.Minute)
				}
				return handler.handle(ctx, d)
			})
		}
		consume("b", "to.b")
		consume("a", "to.a")
		publish(t, b, "to.a", 3*time.Minute, "later")
		publish(t, b, "to.a", time.Minute, "same 1")
		publish(t, b, "to.b", time.Minute, "same 2")
		publish(t, b, "to.a", time.Minute, "same 3")
		publish(t, b, "to.b", 2*time.Minute, "slow")
		publish(t, b, "to.b", 12*time.Minute, "last")
		b.Drain()
		assert.Equal(t, []record{
			{time.Minute, "a", "same 1", 1, 0},
			{time.Minute, "b", "same 2", 1, 0},
			{time.Minute, "a", "same 3", 1, 0},
			{12 * time.Minute, "b", "slow", 1, 0},
			{12 * time.Minute, "a", "later", 1, 9 * time.Minute},
			{12 * time.Minute, "b", "last", 1, 0},
		}, handler.seen)
	})
}

// TestAdvance shows that the clock stops exactly after the given time.
func TestAdvance(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		handler := newRecorder()
		b.Consume(ladder.ConsumerConfig{Queue: "ticks", Destinations: []string{"tick"}}, func(ctx context.Context, d *ladder.Delivery) error {
			return errors.Join(handler.handle(ctx, d), b.Publisher().PublishDelayed(ctx, "tick", time.Hour, amqp.Publishing{}))
		})
		publish(t, b, "tick", 0, "")
		b.Advance(0)
		assert.Len(t, handler.seen, 1, "messages that are already due")
		b.Advance(-time.Hour)
		b.Advance(150 * time.Minute)
		assert.Len(t, handler.seen, 3)
		assert.Equal(t, 150*time.Minute, time.Since(handler.start))
		b.Advance(30 * time.Minute)
		assert.Len(t, handler.seen, 4, "messages that fall due at the very end")
	})
}

// TestPublishFromAnotherGoroutine publishes while Drain moves the clock.
func TestPublishFromAnotherGoroutine(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		handler := newRecorder()
		b.Consume(ladder.ConsumerConfig{Queue: "mails", Destinations: []string{"mail.due"}}, handler.handle)
		p := b.Publisher()
		go func() {
			for range 3 {
				time.Sleep(time.Minute)
				assert.NoError(t, p.PublishDelayed(t.Context(), "mail.due", time.Second, amqp.Publishing{}))
			}
		}()
		publish(t, b, "mail.due", time.Hour, "")
		b.Drain()
		assert.Equal(t, []time.Duration{61 * time.Second, 121 * time.Second, 181 * time.Second, time.Hour}, handler.instants())
	})
}
