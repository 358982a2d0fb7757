package ladder_test

import (
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/patience"
	"github.com/rabbitladder/ladder/middleware"
)

func TestConsumerConfigRefuses(t *testing.T) {
	t.Parallel()
	l := small(t)
	const url = "amqp://localhost"
	for name, c := range map[string]struct {
		config ladder.ConsumerConfig
		text   string
	}{
		"no connection":              {ladder.ConsumerConfig{Queue: "q"}, "Connection nil"},
		"no URL":                     {ladder.ConsumerConfig{Connection: &ladder.Connection{}, Queue: "q"}, "URLs"},
		"no queue":                   {ladder.ConsumerConfig{Connection: connectionTo(url)}, "Queue"},
		"a long queue":               {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: strings.Repeat("q", 256)}, "Queue"},
		"a queue of two lines":       {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "a\nb"}, "control characters"},
		"a queue not in UTF-8":       {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "\xff"}, "UTF-8"},
		"an argument AMQP lacks":     {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", QueueArguments: map[string]any{"x-expires": time.Hour}}, "x-expires"},
		"an argument's long name":    {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", QueueArguments: map[string]any{strings.Repeat("k", 300): 1}}, "300 bytes"},
		"arguments over a frame":     {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", QueueArguments: map[string]any{"x": strings.Repeat("y", 200_000)}}, "at most 3072"},
		"another queue type":         {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", QueueArguments: map[string]any{"x-queue-type": "stream"}}, "x-queue-type"},
		"negative concurrency":       {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", Concurrency: -1}, "Concurrency -1"},
		"a huge prefetch":            {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", Prefetch: 65536}, "Prefetch 65536"},
		"prefetch below concurrency": {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", Concurrency: 8, Prefetch: 7}, "Prefetch 7: must be 8 to 65535"},
		"a negative prefetch":        {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", Prefetch: -1}, "Prefetch -1"},
		"a negative handler timeout": {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", HandlerTimeout: -1}, "HandlerTimeout"},
		"a negative timeout":         {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", ShutdownTimeout: -1}, "ShutdownTimeout"},
		"a bad destination":          {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", Destinations: []string{"a.*"}}, "Destinations"},
		"passive with bindings":      {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", Passive: true, Destinations: []string{"a"}}, "Passive"},
		"passive with arguments":     {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", Passive: true, QueueArguments: map[string]any{"x": 1}}, "Passive"},
		"a huge concurrency":         {ladder.ConsumerConfig{Connection: connectionTo(url), Queue: "q", Concurrency: 1 << 20}, "Concurrency 1048576"},
		"an empty URL":               {ladder.ConsumerConfig{Connection: connectionTo(""), Queue: "q"}, "URLs[0] is empty"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, err := ladder.NewConsumer(l, c.config)
			require.ErrorIs(t, err, ladder.ErrInvalidConfig)
			assert.ErrorContains(t, err, c.text)
		})
	}
}

// TestNothingGiven passes nil and zero values for required arguments.
func TestNothingGiven(t *testing.T) {
	t.Parallel()
	l := small(t)
	for _, none := range []*ladder.Ladder{nil, {}} {
		_, err := ladder.NewConsumer(none, ladder.ConsumerConfig{Connection: connectionTo("amqp://localhost"), Queue: "q"})
		require.ErrorIs(t, err, ladder.ErrInvalidConfig)
		require.ErrorContains(t, err, "ladder is nil")
		_, err = ladder.NewPublisher(none, ladder.PublisherConfig{Connection: connectionTo("amqp://localhost")})
		require.ErrorIs(t, err, ladder.ErrInvalidConfig)
		require.ErrorContains(t, err, "ladder is nil")
	}
	c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: connectionTo("amqp://localhost"), Queue: "q"})
	require.NoError(t, err)
	require.ErrorContains(t, c.Run(patience.Context(t), nil), "handler is nil")
	require.ErrorContains(t, c.Healthy(), "is new")
	for name, call := range map[string]func() error{
		"Declare": func() error { return l.Declare(patience.Context(t), nil) },
		"Verify":  func() error { return l.Verify(patience.Context(t), nil) },
		"Bind":    func() error { return l.Bind(patience.Context(t), nil, "q", "a") },
		"Unbind":  func() error { return l.Unbind(patience.Context(t), nil, "q", "a") },
		"Remove":  func() error { return l.Remove(patience.Context(t), nil) },
	} {
		assert.ErrorContains(t, call(), "channel is nil", name)
	}
	assert.Panics(t, func() { middleware.Deduplicate(nil, nil) })
}

func TestParseDelivery(t *testing.T) {
	t.Parallel()
	l := mustLadder(t, ladder.Config{Levels: 3})
	due := time.UnixMilli(time.Now().UnixMilli() - 1500)
	consumers := amqp.Table{
		ladder.HeaderDestination: "mail.due", ladder.HeaderAttempt: int64(4),
		ladder.HeaderFailureQueue: "mailer", ladder.HeaderFailureReason: "it failed",
	}
	failure := &ladder.Failure{Queue: "mailer", Reason: "it failed"}
	with := func(headers amqp.Table, key string, value any) amqp.Table {
		headers = maps.Clone(headers)
		headers[key] = value
		return headers
	}
	for name, c := range map[string]struct {
		d    amqp.Delivery
		want ladder.Delivery
	}{
		"through the delivery exchange": {
			amqp.Delivery{
				Exchange: l.DeliveryExchange(), RoutingKey: "0.0.0.mail.due",
				Headers: amqp.Table{ladder.HeaderNotBefore: due.UnixMilli(), "x-death": []any{}, "own": 1},
			},
			ladder.Delivery{Destination: "mail.due", NotBefore: due, Attempt: 1, Delivery: amqp.Delivery{Headers: amqp.Table{ladder.HeaderNotBefore: due.UnixMilli(), "own": 1}}},
		},
		"for another attempt": {
			amqp.Delivery{Exchange: l.Level(0), RoutingKey: "0.1.0." + l.RetryDestination("mailer"), Headers: consumers},
			ladder.Delivery{Destination: "mail.due", Attempt: 4, Failure: failure, Delivery: amqp.Delivery{Headers: consumers}},
		},
		"in the failed queue": {
			amqp.Delivery{RoutingKey: "mailer.failed", Headers: consumers},
			ladder.Delivery{Destination: "mail.due", Attempt: 4, Failure: failure, Delivery: amqp.Delivery{Headers: consumers}},
		},
		"in the failed queue, by a delivery limit": {
			amqp.Delivery{RoutingKey: "mailer.failed", Headers: with(consumers, "x-death", []any{
				amqp.Table{"exchange": l.DeliveryExchange(), "routing-keys": []any{"0.0.0." + l.RetryDestination("mailer")}, "queue": "mailer"},
			})},
			ladder.Delivery{Destination: "mail.due", Attempt: 4, Failure: failure, Delivery: amqp.Delivery{Headers: consumers}},
		},
		"with a consumer's headers, forged by its publisher": {
			amqp.Delivery{Exchange: l.DeliveryExchange(), RoutingKey: "0.0.0.mail", Headers: consumers},
			ladder.Delivery{Destination: "mail", Attempt: 1},
		},
		"with forged headers from elsewhere": {
			amqp.Delivery{Exchange: "orders", RoutingKey: "placed", Headers: consumers},
			ladder.Delivery{Destination: "placed", Attempt: 1},
		},
		"with forged headers, and dead-lettered": {
			amqp.Delivery{RoutingKey: "mailer.failed", Headers: with(consumers, "x-death", []any{
				amqp.Table{"exchange": "orders", "routing-keys": []any{"placed"}, "queue": "mailer"},
			})},
			ladder.Delivery{Destination: "mailer.failed", Attempt: 1},
		},
		"with a malformed key and a forged past": {
			amqp.Delivery{Exchange: l.DeliveryExchange(), RoutingKey: "a.b.c.mail", Headers: amqp.Table{"x-death": []any{
				amqp.Table{"exchange": l.DeliveryExchange(), "routing-keys": []any{"0.0.0.refund"}, "queue": "mailer"},
			}}},
			ladder.Delivery{Destination: "a.b.c.mail", Attempt: 1},
		},
		"through a level": {
			amqp.Delivery{Exchange: l.Level(1), RoutingKey: "1.0.0.mail"},
			ladder.Delivery{Destination: "mail", Attempt: 1},
		},
		"dead-lettered by the queue that it had come to": {
			amqp.Delivery{RoutingKey: "mailer.failed", Headers: amqp.Table{"x-death": []any{
				amqp.Table{"exchange": "orders", "routing-keys": []any{"an.order"}, "queue": "between"},
				amqp.Table{"exchange": l.DeliveryExchange(), "routing-keys": []any{"0.1.0.mail.due"}, "queue": "mailer"},
				"not of the broker",
			}}},
			ladder.Delivery{Destination: "mail.due", Attempt: 1, Delivery: amqp.Delivery{Headers: amqp.Table{}}},
		},
		"dead-lettered, and never in a ladder": {
			amqp.Delivery{RoutingKey: "orders.failed", Headers: amqp.Table{"x-death": []any{
				amqp.Table{"exchange": "orders", "routing-keys": []any{"0.1.0.mail.due"}, "queue": "orders"},
			}}},
			ladder.Delivery{Destination: "orders.failed", Attempt: 1, Delivery: amqp.Delivery{Headers: amqp.Table{}}},
		},
		"from elsewhere, with a key like the ladder's": {
			amqp.Delivery{Exchange: "orders", RoutingKey: "1.0.0.mail"},
			ladder.Delivery{Destination: "1.0.0.mail", Attempt: 1},
		},
		"with a key that is not the ladder's": {
			amqp.Delivery{Exchange: l.DeliveryExchange(), RoutingKey: "a.b.c.mail"},
			ladder.Delivery{Destination: "a.b.c.mail", Attempt: 1},
		},
		"with headers of other types": {
			amqp.Delivery{RoutingKey: "q", Headers: amqp.Table{ladder.HeaderNotBefore: "soon", ladder.HeaderAttempt: int32(2)}},
			ladder.Delivery{Destination: "q", Attempt: 2, Delivery: amqp.Delivery{Headers: amqp.Table{ladder.HeaderNotBefore: "soon", ladder.HeaderAttempt: int32(2)}}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			before := fmt.Sprint(c.d.Headers)
			earliest := time.Since(due)
			got := l.ParseDelivery(c.d)
			latest := time.Since(due)
			assert.Equal(t, c.want.Destination, got.Destination)
			assert.True(t, c.want.NotBefore.Equal(got.NotBefore))
			assert.Equal(t, c.want.Attempt, got.Attempt)
			assert.Equal(t, c.want.Failure, got.Failure)
			assert.Len(t, got.Headers, len(c.want.Headers))
			for key, value := range c.want.Headers {
				assert.Equal(t, value, got.Headers[key])
			}
			assert.Equal(t, before, fmt.Sprint(c.d.Headers), "the raw message is as it was")
			if c.want.NotBefore.IsZero() {
				assert.Zero(t, got.Lateness)
			} else {
				assert.GreaterOrEqual(t, got.Lateness, earliest)
				assert.LessOrEqual(t, got.Lateness, latest)
			}
		})
	}
}
