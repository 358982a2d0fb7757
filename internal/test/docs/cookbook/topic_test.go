package cookbook

import (
	"context"
	"errors"
	"fmt"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

var errBusy = errors.New("busy")

func billing(rabbit *ladder.Connection, charge, refund ladder.Handler) (ladder.ConsumerConfig, ladder.Handler) {
	// docs: begin
	config := ladder.ConsumerConfig{
		Connection: rabbit,
		Queue:      "billing",
		Bindings:   []ladder.ExchangeBinding{{Exchange: "shop", Kind: "topic", Key: "order.#"}},
	}
	handlers := ladder.Mux{"order.cancelled": refund, "order.*": charge}
	// docs: end
	return config, handlers.Handle
}

func TestQueueOnATopicExchange(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	var calls []string
	var refund ladder.Handler = func(context.Context, *ladder.Delivery) error { calls = append(calls, "refund"); return nil }
	charge := func(_ context.Context, d *ladder.Delivery) error {
		calls = append(calls, d.RoutingKey)
		return map[int]error{1: errBusy}[d.Attempt]
	}
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		b.Consume(billing(&ladder.Connection{}, charge, refund))
		shop := b.PublisherWith(ladder.PublisherConfig{Exchange: "shop"})
		for _, key := range []string{"order.created", "user.created", "order.cancelled", "order.item.added"} {
			require.NoError(t, shop.Publish(t.Context(), key, amqp.Publishing{}))
		}
		b.Drain()
		assert.Equal(t, []string{"order.created", "refund", "order.created"}, calls)
		failed := b.Failed("billing")
		require.Len(t, failed, 1)
		assert.Equal(t, "order.item.added", failed[0].Destination)
	})
}

func TestRetryReachesNoOtherQueueOfTheExchange(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.bind(t, "audit", "#")
	calls := make(chan string, 10)
	config, handler := billing(s.rabbit, func(_ context.Context, d *ladder.Delivery) error {
		calls <- fmt.Sprint(d.Exchange, " ", d.RoutingKey, " ", d.Attempt)
		return map[int]error{1: errBusy}[d.Attempt]
	}, func(context.Context, *ladder.Delivery) error { return nil })
	s.consume(t, config, handler)

	require.NoError(t, s.ch.PublishWithContext(t.Context(), "shop", "order.created", false, false, amqp.Publishing{}))
	assert.Equal(t, "shop order.created 1", next(t, calls))
	assert.Equal(t, "shop order.created 2", next(t, calls))

	require.NoError(t, s.ch.PublishWithContext(t.Context(), "shop", "end", false, false, amqp.Publishing{}))
	assert.Equal(t, "order.created", s.take(t, "audit").RoutingKey)
	assert.Equal(t, "end", s.take(t, "audit").RoutingKey, "the retry must not come before it")
}
