//nolint:thelper // the functions passed to laddertest.Run are tests, not helpers
package laddertest_test

import (
	"context"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

func TestExchangeRoutesWhenDue(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		got := map[string][]string{}
		subscribe := func(queue, exchange string, bindingKeys ...string) {
			b.BindExchange(queue, exchange, bindingKeys...)
			b.Consume(ladder.ConsumerConfig{Queue: queue, Destinations: []string{"order.paid"}}, func(_ context.Context, d *ladder.Delivery) error {
				got[queue] = append(got[queue], d.RoutingKey)
				return nil
			})
		}
		events := b.PublisherWith(ladder.PublisherConfig{Exchange: "shop.events"})
		require.NoError(t, events.Publish(t.Context(), "order.dropped", amqp.Publishing{}))
		for _, key := range []string{"order.paid", "", "ping"} {
			require.NoError(t, events.PublishDelayed(t.Context(), key, time.Hour, amqp.Publishing{}))
		}
		subscribe("orders", "shop.events", "order.*", "*.paid")
		subscribe("all", "shop.events", "#")
		subscribe("fanout", "shop.events")
		subscribe("empty", "shop.events", "")
		subscribe("one-word", "shop.events", "*")
		subscribe("other", "other.events", "#")

		b.Advance(time.Hour - time.Millisecond)
		require.Empty(t, got)
		b.Advance(time.Millisecond)
		require.Equal(t, map[string][]string{
			"orders": {"order.paid"}, "all": {"order.paid", "", "ping"}, "fanout": {"order.paid", "", "ping"}, "empty": {""}, "one-word": {"ping"},
		}, got)
		require.Empty(t, b.Parked())
	})
}

func TestExchangeAndKeyAtEachAttempt(t *testing.T) {
	t.Parallel()
	for key, delay := range map[string]time.Duration{"user.1.deleted": time.Hour, "": time.Minute, "now": 0} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			var seen []*ladder.Delivery
			b.Consume(ladder.ConsumerConfig{Queue: "mailer", Retry: ladder.FixedSteps{time.Minute}}, func(_ context.Context, d *ladder.Delivery) error {
				seen = append(seen, d)
				return errDown
			})
			other := newRecorder()
			b.Consume(ladder.ConsumerConfig{Queue: "audit"}, other.handle)
			b.BindExchange("mailer", "events", "#")
			b.BindExchange("audit", "events", "#")
			events := b.PublisherWith(ladder.PublisherConfig{Exchange: "events"})
			require.NoError(t, events.PublishDelayed(t.Context(), key, delay, amqp.Publishing{}))
			b.Drain()

			require.Len(t, other.seen, 1, "a retry goes only to its own queue")
			seen = append(seen, b.Failed("mailer")...)
			require.Len(t, seen, 3)
			for _, d := range seen {
				require.Equal(t, []string{"events", key, key}, []string{d.Exchange, d.RoutingKey, d.Destination})
				require.NotContains(t, d.Headers, "CC")
				require.Empty(t, d.Deaths)
			}
			first, retry := b.Published()[0], b.Published()[1]
			require.Equal(t, []any{"events", key, delay}, []any{first.Exchange, first.Destination, first.Delay})
			require.Equal(t, []any{"", key, "mailer"}, []any{retry.Exchange, retry.Destination, retry.Queue})
		})
	}
}

func TestBindingsRouteByKind(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		got := map[string][]string{}
		subscribe := func(queue string, binding ladder.ExchangeBinding) {
			config := ladder.ConsumerConfig{Queue: queue, Bindings: []ladder.ExchangeBinding{binding}}
			b.Consume(config, func(_ context.Context, d *ladder.Delivery) error {
				got[queue] = append(got[queue], d.RoutingKey)
				return nil
			})
		}
		subscribe("topic", ladder.ExchangeBinding{Exchange: "topic", Kind: "topic", Key: "order.*"})
		subscribe("misspelt", ladder.ExchangeBinding{Exchange: "topic", Key: "orders.*"})
		subscribe("unknown", ladder.ExchangeBinding{Exchange: "unknown", Key: "#.paid"})
		subscribe("direct pattern", ladder.ExchangeBinding{Exchange: "direct", Key: "order.*"})
		subscribe("direct", ladder.ExchangeBinding{Exchange: "direct", Kind: "direct", Key: "ping"})
		subscribe("fanout", ladder.ExchangeBinding{Exchange: "fanout", Kind: "fanout", Key: "ignored"})
		subscribe("predeclared", ladder.ExchangeBinding{Exchange: "amq.fanout"})
		for _, exchange := range []string{"topic", "unknown", "direct", "fanout", "amq.fanout"} {
			p := b.PublisherWith(ladder.PublisherConfig{Exchange: exchange})
			require.NoError(t, p.Publish(t.Context(), "order.paid", amqp.Publishing{}))
			require.NoError(t, p.PublishDelayed(t.Context(), "ping", time.Hour, amqp.Publishing{}))
		}
		b.Drain()
		require.Equal(t, map[string][]string{
			"topic":       {"order.paid"},
			"unknown":     {"order.paid"},
			"direct":      {"ping"},
			"fanout":      {"order.paid", "ping"},
			"predeclared": {"order.paid", "ping"},
		}, got)
	})
}
