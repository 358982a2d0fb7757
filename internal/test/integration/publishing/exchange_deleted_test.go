package publishing_test

import (
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

// RabbitMQ keeps a dead letter that one queue has confirmed and a deleted queue has not, until it
// can route the message to a further queue. This test follows the manual's remedy.
func TestFaultNewQueueReleasesWhatADeletedSubscriberLeft(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.Controlled(t).VHost(t)
	ch := fixture.OpenChannel(t, url)
	subscribe := func(queue, exchange string, arguments amqp.Table) {
		_, err := ch.QueueDeclare(queue, true, false, false, false, arguments)
		require.NoError(t, err)
		require.NoError(t, ch.QueueBind(queue, "", exchange, false, nil))
	}
	subscribe("healthy", "amq.fanout", nil)
	subscribe("full", "amq.fanout", amqp.Table{"x-max-length": 0, "x-overflow": "reject-publish"})
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url), Exchange: "amq.fanout"})
	require.NoError(t, p.PublishBatch(fixture.Unhurried(t), make([]ladder.Message, 50)))
	fixture.WaitForCount(t, url, "healthy", 32)
	_, err := ch.QueueDelete("full", false, false, false)
	require.NoError(t, err)

	subscribe("release", "~"+l.String()+".exchange-fork.amq.fanout", amqp.Table{"x-max-length": 0})
	fixture.WaitForCount(t, url, "healthy", 50)
}
