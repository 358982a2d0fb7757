package main

import (
	"testing"

	"github.com/ThreeDotsLabs/watermill"
	watermillamqp "github.com/ThreeDotsLabs/watermill-amqp/v3/pkg/amqp"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/pubsub/tests"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/ladderwatermill"
)

// BenchmarkWatermill runs Watermill's benchmark for Pub/Subs. Both variants confirm each publish
// and consume a quorum queue.
func BenchmarkWatermill(b *testing.B) {
	b.Run("ladder", func(b *testing.B) {
		l, err := ladder.New(ladder.Config{})
		require.NoError(b, err)
		rabbit := &ladder.Connection{URLs: []string{brokertest.VHost(b)}}
		tests.BenchSubscriber(b, func(int) (message.Publisher, message.Subscriber) {
			publisher, err := ladderwatermill.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
			require.NoError(b, err)
			subscriber, err := ladderwatermill.NewSubscriber(l, "", ladder.ConsumerConfig{Connection: rabbit})
			require.NoError(b, err)
			b.Cleanup(func() { require.NoError(b, publisher.Close()); require.NoError(b, subscriber.Close()) })
			return publisher, subscriber
		})
	})
	for name, pool := range map[string]int{"watermill-amqp": 0, "watermill-amqp with a pool of channels": 1} {
		b.Run(name, func(b *testing.B) {
			config := watermillamqp.NewDurablePubSubConfig(brokertest.VHost(b), watermillamqp.GenerateQueueNameTopicName)
			config.Queue.Arguments = amqp.Table{"x-queue-type": "quorum"}
			config.Publish.ConfirmDelivery, config.Publish.ChannelPoolSize = true, pool
			tests.BenchSubscriber(b, func(int) (message.Publisher, message.Subscriber) {
				publisher, err := watermillamqp.NewPublisher(config, watermill.NopLogger{})
				require.NoError(b, err)
				subscriber, err := watermillamqp.NewSubscriber(config, watermill.NopLogger{})
				require.NoError(b, err)
				b.Cleanup(func() { require.NoError(b, publisher.Close()); require.NoError(b, subscriber.Close()) })
				return publisher, subscriber
			})
		})
	}
}
