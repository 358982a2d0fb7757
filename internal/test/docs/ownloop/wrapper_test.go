package ownloop

import (
	"context"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	rabbitmq "github.com/wagslane/go-rabbitmq"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

// wrapped follows "Bind through a wrapper".
func wrapped(ctx context.Context, l *ladder.Ladder, publisher *ladder.Publisher, url string, conn *rabbitmq.Conn) (*rabbitmq.Consumer, error) {
	own, err := amqp.Dial(url) // only for binding
	if err != nil {
		return nil, err
	}
	defer own.Close()
	ch, err := own.Channel()
	if err != nil {
		return nil, err
	}
	if _, err := ch.QueueDeclare("billing", true, false, false, false, nil); err != nil { // as the wrapper does
		return nil, err
	}
	if err := publisher.Ping(ctx); err != nil { // declares the ladder
		return nil, err
	}
	if err := l.Bind(ctx, ch, "billing", "invoice"); err != nil {
		return nil, err
	}
	return rabbitmq.NewConsumer(conn, "billing", rabbitmq.WithConsumerOptionsQueueDurable)
}

// TestWrapper begins on an empty virtual host.
func TestWrapper(t *testing.T) {
	t.Parallel()
	url, ctx := brokertest.VHost(t), fixture.Unhurried(t)
	l := fixture.MustLadder(t, ladder.Config{Levels: 2})
	publisher := fixture.Connecting(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	conn, err := rabbitmq.NewConn(url)
	require.NoError(t, err)
	consumer, err := wrapped(ctx, l, publisher, url, conn)
	require.NoError(t, err)
	calls, ended := make(chan *ladder.Delivery, 10), make(chan error, 1)
	go func() {
		ended <- consumer.Run(func(d rabbitmq.Delivery) rabbitmq.Action {
			calls <- l.ParseDelivery(d.Delivery)
			return rabbitmq.Ack
		})
	}()

	require.NoError(t, publisher.PublishDelayed(ctx, "invoice", 2*time.Second, amqp.Publishing{Body: []byte("17")}))
	d := fixture.Receive(t, calls)
	assert.Equal(t, "invoice", d.Destination)
	assert.Equal(t, "17", string(d.Body))
	assert.Equal(t, l.EntryQueue("billing"), d.Exchange, "the message passes through the entry queue")
	consumer.Close()
	require.NoError(t, fixture.Receive(t, ended))
	require.NoError(t, conn.Close())
}
