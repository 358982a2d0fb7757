package ladderwatermill_test

import (
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill/components/delay"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/ladderwatermill"
)

func TestPublishToExchange(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.VHost(t))
	messages := s.subscribe("orders", ladder.ConsumerConfig{Retry: ladder.FixedSteps{10 * time.Millisecond}})
	require.NoError(t, s.channel().QueueBind("orders", "order.*", "amq.topic", false, nil))
	publisher, err := ladderwatermill.NewPublisher(s.ladder, ladder.PublisherConfig{Connection: s.rabbit, Exchange: "amq.topic"})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, publisher.Close()) })

	sent := message.NewMessage("17", nil)
	delay.Message(sent, delay.For(300*time.Millisecond))
	require.NoError(t, publisher.Publish("order.expired", sent))
	for _, settle := range []func(*message.Message) bool{(*message.Message).Nack, (*message.Message).Ack} {
		m := receive(t, messages)
		d := ladderwatermill.DeliveryOf(m)
		assert.Equal(t, []string{"17", "amq.topic", "order.expired"}, []string{m.UUID, d.Exchange, d.RoutingKey})
		assert.Empty(t, m.Metadata)
		settle(m)
	}
}
