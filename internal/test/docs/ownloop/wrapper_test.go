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

func wrapped(ctx context.Context, l *ladder.Ladder, publisher *ladder.Publisher, conn *rabbitmq.Conn) (*rabbitmq.Consumer, error) {
	// docs: begin
	if err := publisher.Ping(ctx); err != nil { // declares the ladder
		return nil, err
	}
	key, err := l.BindingKey("invoice")
	if err != nil {
		return nil, err
	}
	return rabbitmq.NewConsumer(conn, "billing",
		rabbitmq.WithConsumerOptionsQueueDurable,
		rabbitmq.WithConsumerOptionsExchangeOptions(rabbitmq.ExchangeOptions{
			Name:     l.DeliveryExchange(),
			Bindings: []rabbitmq.Binding{{RoutingKey: key, BindingOptions: rabbitmq.BindingOptions{Declare: true}}},
		}),
	)
	// docs: end
}

// TestWrapper begins on an empty virtual host.
func TestWrapper(t *testing.T) {
	t.Parallel()
	url, ctx := brokertest.VHost(t), fixture.Unhurried(t)
	l := fixture.MustLadder(t, ladder.Config{Unit: 10 * time.Millisecond, Levels: 2})
	publisher := fixture.Connecting(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	conn, err := rabbitmq.NewConn(url)
	require.NoError(t, err)
	consumer, err := wrapped(ctx, l, publisher, conn)
	require.NoError(t, err)
	calls, ended := make(chan *ladder.Delivery, 10), make(chan error, 1)
	go func() {
		ended <- consumer.Run(func(d rabbitmq.Delivery) rabbitmq.Action {
			calls <- l.ParseDelivery(d.Delivery)
			return rabbitmq.Ack
		})
	}()

	// The wrapper binds before it consumes, and has no other way to say that it has bound.
	ch := fixture.OpenChannel(t, url)
	_, err = ch.QueueDeclare("billing", true, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, ch.PublishWithContext(ctx, "", "billing", false, false, amqp.Publishing{}))
	fixture.Receive(t, calls)

	require.NoError(t, publisher.PublishDelayed(ctx, "invoice", 30*time.Millisecond, amqp.Publishing{Body: []byte("17")}))
	d := fixture.Receive(t, calls)
	assert.Equal(t, "invoice", d.Destination)
	assert.Equal(t, "17", string(d.Body))
	consumer.Close()
	require.NoError(t, fixture.Receive(t, ended))
	require.NoError(t, conn.Close())
}
