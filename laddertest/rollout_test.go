//nolint:thelper // they are tests
package laddertest_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// In these tests, a queue is bound for a destination that its consumer does not know.

func publishMany(t *testing.T, b *laddertest.Broker, destination string, n int) {
	for range n {
		require.NoError(t, b.Publisher().Publish(t.Context(), destination, amqp.Publishing{}))
	}
}

func TestMuxLeavesAnUnknownDestinationToTheNextRelease(t *testing.T) {
	t.Parallel()
	for rollout, longest := range map[time.Duration]time.Duration{10 * time.Second: 4 * time.Second, 55 * time.Minute: 32 * time.Second} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			mux, attempt := ladder.Mux{}, 0
			b.Consume(ladder.ConsumerConfig{Queue: "mailer", Retry: ladder.NoRetry{}}, mux.Handle)
			b.Bind("mailer", "receipt")
			require.NoError(t, b.Publisher().PublishDelayed(t.Context(), "receipt", 24*time.Hour, amqp.Publishing{}))
			b.Advance(24*time.Hour + rollout)
			mux["receipt"] = func(_ context.Context, d *ladder.Delivery) error { attempt = d.Attempt; return nil }
			b.Advance(longest)
			assert.Equal(t, 1, attempt)
			assert.Empty(t, b.Failed("mailer"))
		})
	}
}

func TestMuxLeavesAnUnknownRoutingKeyToTheNextRelease(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		mux := ladder.Mux{}
		b.Consume(ladder.ConsumerConfig{Queue: "billing", Retry: ladder.NoRetry{}}, mux.Handle)
		b.BindExchange("billing", "shop", "order.#")
		b.EnqueueFrom("billing", "shop", "order.refunded", amqp.Publishing{})
		require.NoError(t, b.PublisherWith(ladder.PublisherConfig{Exchange: "shop"}).PublishDelayed(t.Context(), "order.refunded", time.Second, amqp.Publishing{}))
		b.Advance(10 * time.Minute)
		var routes []string
		mux["order.*"] = func(_ context.Context, d *ladder.Delivery) error {
			routes = append(routes, d.Exchange+" "+d.RoutingKey)
			assert.Equal(t, 1, d.Attempt)
			return nil
		}
		b.Advance(time.Minute)
		assert.Equal(t, []string{"shop order.refunded", "shop order.refunded"}, routes)
		assert.Empty(t, b.Failed("billing"))
	})
}

func TestMuxFailsUnknownDestinationsInTheEnd(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		b.Consume(ladder.ConsumerConfig{Queue: "mailer"}, ladder.Mux{}.Handle)
		b.Bind("mailer", "receipt")
		b.BindExchange("mailer", "events", "#")
		start := time.Now()
		publishMany(t, b, "receipt", 1)
		b.Enqueue("mailer", amqp.Publishing{})
		b.EnqueueFrom("mailer", "events", "", amqp.Publishing{})
		b.EnqueueFrom("mailer", "events", "future", amqp.Publishing{Timestamp: start.Add(24 * time.Hour)})
		b.EnqueueFrom("mailer", "events", "direct", amqp.Publishing{})
		require.NoError(t, b.PublisherWith(ladder.PublisherConfig{Exchange: "events"}).PublishDelayed(t.Context(), "delayed", time.Second, amqp.Publishing{}))
		b.Drain()
		failedAfter := map[string]time.Duration{}
		for _, d := range b.Failed("mailer") {
			failedAfter[d.Destination] = d.Failure.Last.Sub(start)
			assert.Equal(t, `ladder: the Mux has no handler for destination "`+d.Destination+`"`, d.Failure.Reason)
			assert.Equal(t, 1, d.Attempt)
		}
		assert.Equal(t, map[string]time.Duration{
			"mailer": time.Hour, "direct": time.Hour, "": time.Hour, "future": time.Hour, "delayed": time.Hour + time.Second, "receipt": time.Hour,
		}, failedAfter)
		assert.Less(t, len(b.Published()), 150*len(failedAfter))
	})
}

func TestUnknownDestinationsUseNoneOfTheRateLimit(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		handled := 0
		mux := ladder.Mux{"reminder": func(context.Context, *ladder.Delivery) error { handled++; return nil }}
		b.Consume(ladder.ConsumerConfig{Queue: "mailer", RateLimit: ladder.Rate{Messages: 1}}, mux.Handle)
		b.Bind("mailer", "reminder", "receipt")
		publishMany(t, b, "receipt", 50)
		publishMany(t, b, "reminder", 10)
		b.Advance(10 * time.Second)
		assert.Equal(t, 10, handled)
	})
}

func TestUnknownDestinationsDoNotEndAHold(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		mux := ladder.Mux{"reminder": func(context.Context, *ladder.Delivery) error { return ladder.Unavailable(errDown) }}
		b.Consume(ladder.ConsumerConfig{Queue: "mailer"}, mux.Handle)
		b.Bind("mailer", "reminder", "receipt")
		publishMany(t, b, "reminder", 10)
		publishMany(t, b, "receipt", 3)
		b.Advance(50 * time.Minute)
		assert.Empty(t, b.Failed("mailer"))
	})
}

func TestConsumerWarnsOnceOfADestinationThatItDoesNotList(t *testing.T) {
	t.Parallel()
	for want, destinations := range map[int][]string{0: nil, 1: {"reminder"}} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			var log strings.Builder
			connection := &ladder.Connection{Logger: slog.New(slog.NewTextHandler(&log, nil))}
			config := ladder.ConsumerConfig{Connection: connection, Queue: "shop", Destinations: destinations, Retry: ladder.FixedSteps{time.Second}}
			b.Consume(config, func(context.Context, *ladder.Delivery) error { return errDown })
			b.Bind("shop", "reminder", "refund")
			b.BindExchange("shop", "events", "#")
			publishMany(t, b, "reminder", 3)
			publishMany(t, b, "refund", 3)
			b.EnqueueFrom("shop", "events", "direct", amqp.Publishing{})
			require.NoError(t, b.PublisherWith(ladder.PublisherConfig{Exchange: "events"}).PublishDelayed(t.Context(), "delayed", time.Second, amqp.Publishing{}))
			b.Drain()
			assert.Len(t, b.Failed("shop"), 8)
			assert.Equal(t, want, strings.Count(log.String(), "unbind shop"))
			if want > 0 {
				assert.Regexp(t, "WARN.*rollout.*`ladder bind`.*own queue.*`ladder unbind`.*destination=refund help=.ladder .*unbind shop refund", log.String())
			}
		})
	}
}

func TestMissingHandlerIsNamedInTheLogAndInTheReason(t *testing.T) {
	t.Parallel()
	for warning, destinations := range map[string][]string{"WARN.*the Mux has no handler": nil, "WARN.*not in Destinations": {"reminder"}} {
		runOn(t, ladder.Config{Levels: 3}, func(t *testing.T, b *laddertest.Broker) {
			var log strings.Builder
			connection := &ladder.Connection{Logger: slog.New(slog.NewTextHandler(&log, nil))}
			b.Consume(ladder.ConsumerConfig{Connection: connection, Queue: "shop", Destinations: destinations, MaxAge: 10 * time.Minute}, ladder.Mux{}.Handle)
			b.Bind("shop", "refund")
			publishMany(t, b, "refund", 2)
			b.Advance(9 * time.Minute)
			assert.Regexp(t, "^.*"+warning+".*destination=refund.*\n$", log.String())
			b.Advance(time.Minute)
			require.Len(t, b.Failed("shop"), 2)
			assert.Contains(t, b.Failed("shop")[0].Failure.Reason, "no handler")
		})
	}
}

func TestPermanentFailsAnUnknownDestinationAtOnce(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		b.Consume(ladder.ConsumerConfig{Queue: "mailer", Destinations: []string{"receipt"}}, func(ctx context.Context, d *ladder.Delivery) error {
			return ladder.Permanent(ladder.Mux{}.Handle(ctx, d))
		})
		publishMany(t, b, "receipt", 1)
		b.Advance(0)
		require.Len(t, b.Failed("mailer"), 1)
		assert.Contains(t, b.Failed("mailer")[0].Failure.Reason, "no handler")
	})
}
