package consuming_test

import (
	"context"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// difficult returns messages that RabbitMQ cannot convert for a stream, and some that it can.
func difficult() map[string]amqp.Publishing {
	price := amqp.Decimal{Scale: 2, Value: 1999}
	return map[string]amqp.Publishing{
		"decimal":            {Headers: amqp.Table{"price": price, "debt": amqp.Decimal{Scale: 3, Value: -5}, "units": amqp.Decimal{Value: 7}}},
		"nested decimals":    {Headers: amqp.Table{"prices": []any{price}, "by": amqp.Table{"eur": price}}},
		"extensions":         {Headers: amqp.Table{"x-prices": []any{"eur", price}, "x-by": amqp.Table{"eur": []any{price}}}},
		"filter":             {Headers: amqp.Table{"x-stream-filter-value": int64(5)}},
		"ordinary filter":    {Headers: amqp.Table{"x-stream-filter-value": "five"}},
		"parts for AMQP 1.0": {Headers: amqp.Table{"x-amqp-1.0-properties": "text", "x-amqp-1.0-app-properties": []byte{1}, "x-amqp-1.0-footer": "text"}},
		"type of AMQP 1.0":   {Type: "amqp-1.0", Body: []byte("text")},
		"address":            {ReplyTo: "antw\xf6rt"},
		"other types": {Headers: amqp.Table{
			"nil": nil, "bytes": []byte{0xff}, "text": "\xff", "float": 1.5, "byte": byte(200), "time": time.Unix(1, 0), "x-list": []any{nil, true, int64(1)},
		}},
	}
}

// TestStreamsTakeEachMessage sends difficult messages to a stream and to an ordinary queue. The
// consumer of the queue gets them as they were published, also after a failed attempt.
func TestStreamsTakeEachMessage(t *testing.T) {
	t.Parallel()
	messages := difficult()
	l, url := fixture.Small(t), brokertest.VHost(t)
	ch := fixture.Declare(t, l, url)
	_, err := ch.QueueDeclare("log", true, false, false, false, amqp.Table{"x-queue-type": "stream"})
	require.NoError(t, err)
	require.NoError(t, l.Bind(testwait.Context(t), ch, "log", "work"))
	received := make(chan *ladder.Delivery, 4*len(messages))
	fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "work", Destinations: []string{"work"}, Retry: ladder.FixedSteps{3 * time.Millisecond}},
		func(_ context.Context, d *ladder.Delivery) error {
			received <- d
			if d.Attempt == 1 {
				return fixture.ErrTest
			}
			return nil
		})
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	for name, msg := range messages {
		msg.MessageId = name
		require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 3*time.Millisecond, msg), name) // two levels
		require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, msg), name)
	}
	for range 4 * len(messages) {
		d := fixture.Receive(t, received)
		want := messages[d.MessageId]
		assert.Equal(t, []string{want.Type, want.ReplyTo}, []string{d.Type, d.ReplyTo}, d.MessageId)
		for name, value := range want.Headers {
			assert.Equal(t, value, d.Headers[name], "%s: %s", d.MessageId, name)
		}
	}
	require.NoError(t, ch.Qos(100, 0, false))
	logged, err := ch.Consume("log", "", false, false, false, false, amqp.Table{"x-stream-offset": "first"})
	require.NoError(t, err)
	for range 2 * len(messages) {
		d := fixture.Receive(t, logged)
		if d.MessageId == "decimal" {
			assert.Equal(t, []any{"19.99", "-0.005", "7"}, []any{d.Headers["price"], d.Headers["debt"], d.Headers["units"]})
		}
	}
}

// TestStreamAsFailedQueue republishes difficult messages after they were received and restored.
func TestStreamAsFailedQueue(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	ch := fixture.OpenChannel(t, url)
	_, err := ch.QueueDeclare("work.failed", true, false, false, false, amqp.Table{"x-queue-type": "stream"})
	require.NoError(t, err)
	fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "work", Destinations: []string{"work"}}, func(context.Context, *ladder.Delivery) error {
		return ladder.Permanent(fixture.ErrTest)
	})
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	left := difficult()
	for name, msg := range left {
		msg.MessageId = name
		require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, msg), name)
	}
	require.NoError(t, ch.Qos(100, 0, false))
	logged, err := ch.Consume("work.failed", "", false, false, false, false, amqp.Table{"x-stream-offset": "first"})
	require.NoError(t, err)
	for len(left) > 0 {
		d := l.ParseDelivery(fixture.Receive(t, logged))
		assert.Equal(t, fixture.ErrTest.Error(), d.Failure.Reason)
		delete(left, d.MessageId)
	}
}
