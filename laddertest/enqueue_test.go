//nolint:thelper // the functions passed to laddertest.Run are tests, not helpers
package laddertest_test

import (
	"context"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

func TestEnqueuedMessageIsRetried(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		handler := newRecorder()
		handler.failures = 3
		b.Consume(ladder.ConsumerConfig{Queue: "orders", Retry: ladder.FixedSteps{time.Minute, time.Hour}}, handler.handle)
		msg := amqp.Publishing{Body: []byte("17"), Headers: amqp.Table{"shop": "eu"}}
		b.Enqueue("orders", msg)
		msg.Body[0], msg.Headers["shop"] = '0', "changed"
		assert.Empty(t, b.Published())
		b.Drain()

		assert.Equal(t, []time.Duration{0, time.Minute, time.Minute + time.Hour}, handler.instants())
		failed := b.Failed("orders")
		require.Len(t, failed, 1)
		assert.Equal(t, "17", string(failed[0].Body))
		assert.Equal(t, "eu", failed[0].Headers["shop"])
		assert.Equal(t, "orders", failed[0].Destination)
	})
}

func TestEnqueuedMessageKeepsItsExchangeAndKey(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		var seen []*ladder.Delivery
		b.Consume(ladder.ConsumerConfig{Queue: "billing", Retry: ladder.FixedSteps{time.Minute}}, ladder.Mux{
			"order.*": func(_ context.Context, d *ladder.Delivery) error {
				seen = append(seen, d)
				return assert.AnError
			},
		}.Handle)
		b.EnqueueFrom("billing", "shop", "order.created", amqp.Publishing{UserId: "alice"})
		b.Drain()
		seen = append(seen, b.Failed("billing")...)
		require.Len(t, seen, 3)
		for _, d := range seen {
			assert.Equal(t, []string{"shop", "order.created", "order.created", "alice"}, []string{d.Exchange, d.RoutingKey, d.Destination, d.UserId})
		}
		assert.Empty(t, b.Parked())
	})
}

func TestEnqueueKeepsTheOrderAndWaitsForAConsumer(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		b.Bind("orders", "order.placed")
		b.Enqueue("orders", amqp.Publishing{Body: []byte("first")})
		publish(t, b, "order.placed", 0, "second")
		b.Enqueue("orders", amqp.Publishing{Body: []byte("third")})
		b.Drain()
		var bodies []string
		b.Consume(ladder.ConsumerConfig{Queue: "orders"}, func(_ context.Context, d *ladder.Delivery) error {
			if bodies = append(bodies, string(d.Body)); len(bodies) == 1 {
				b.Enqueue("orders", amqp.Publishing{Body: []byte("from a handler")})
			}
			return nil
		})
		b.Drain()
		assert.Equal(t, []string{"first", "second", "third", "from a handler"}, bodies)
	})
}
