package publishing_test

import (
	"context"
	"math"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/laddertest"
)

// A handler must see the same message from laddertest as from a foreign program and RabbitMQ.
func TestEnqueueIsLikeAForeignPublisher(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	config := ladder.ConsumerConfig{Connection: fixture.Patient(url), Queue: "orders"}
	messages := []amqp.Publishing{
		{},
		{Headers: amqp.Table{"tenant": 7, "too large": math.MaxInt, "order": amqp.Table{"items": []any{-1, int64(1)}}}},
		{
			Body: []byte("17"), Headers: amqp.Table{"shop": "eu", "items": []any{int32(1)}, "BCC": []any{}}, ContentType: "text/plain",
			MessageId: "17", Timestamp: time.Unix(9e8, 0), DeliveryMode: amqp.Persistent, Expiration: "3600000",
		},
	}
	got := make(chan ladder.Delivery, 1)
	var handler ladder.Handler = func(_ context.Context, d *ladder.Delivery) error {
		seen := *d
		seen.Acknowledger, seen.ConsumerTag, seen.Body = nil, "", append([]byte{}, d.Body...)
		if d.Timestamp.IsZero() && time.Since(d.FirstDue) < time.Hour {
			seen.FirstDue = time.Time{} // it is the time of arrival, and the two clocks differ
		}
		if time.Until(d.Expires).Round(time.Hour) == time.Hour {
			seen.Expires = time.Unix(1, 0) // it counts from the arrival too
		}
		got <- seen
		return nil
	}
	fixture.Start(t, l, config, handler)
	ch := fixture.OpenChannel(t, url)
	var want []ladder.Delivery
	for _, msg := range messages {
		require.NoError(t, ch.PublishWithContext(t.Context(), "", "orders", false, false, msg))
		want = append(want, fixture.Receive(t, got))
	}
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
		b.Consume(config, handler)
		for i, msg := range messages {
			b.Enqueue("orders", msg)
			b.Drain()
			require.Len(t, got, 1)
			assert.Equal(t, want[i], <-got)
		}
	})
}
