//nolint:thelper // the functions passed to laddertest.Run are tests, not helpers
package ladderotel_test

import (
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

func TestPublishSpanNamesTheExchange(t *testing.T) {
	t.Parallel()
	l := newLadder(t, ladder.Config{})
	for _, key := range []string{"order.expired", "", "invalid.*"} {
		o := newTelemetry(t, l)
		laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
			p := b.PublisherWith(ladder.PublisherConfig{Connection: &ladder.Connection{Observer: o}, Exchange: "events"})
			require.Equal(t, key == "invalid.*", p.Publish(t.Context(), key, amqp.Publishing{}) != nil)
		})
		attributes := attributesOf(o.ended(t, 1)["publish"][0])
		require.Equal(t, "events", attributes["messaging.destination.name"])
		got, present := attributes["messaging.rabbitmq.destination.routing_key"]
		require.Equal(t, key, got)
		require.Equal(t, key != "", present)
	}
}
