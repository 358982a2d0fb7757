package ladderwatermill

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

func TestKeyLeavesPrefetchToTheConsumer(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	key := func(*ladder.Delivery) string { return "" }
	for want, config := range map[int]ladder.ConsumerConfig{0: {Key: key}, 1: {}, 5: {Key: key, Prefetch: 5}} {
		config.Connection = &ladder.Connection{URLs: []string{"amqp://localhost"}}
		s, err := NewSubscriber(l, "", config)
		require.NoError(t, err)
		assert.Equal(t, want, s.config.Prefetch)
	}
}

func TestReceivedPluginHeaderDelaysNoMessageThatIsPassedOn(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
		received := deliveryState{delivery: l.ParseDelivery(amqp.Delivery{Headers: amqp.Table{"x-delay": int32(60_000)}})}
		var calls int
		b.Consume(ladder.ConsumerConfig{Queue: "next", Destinations: []string{"next"}}, func(context.Context, *ladder.Delivery) error {
			calls++
			return nil
		})
		publisher := Publisher{b.Publisher()}
		require.NoError(t, publisher.Publish("next", received.toMessage(t.Context())))
		b.Advance(time.Second)
		assert.Equal(t, 1, calls)
	})
}
