package cookbook

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// docs: begin

type forwarder struct {
	url, exchange string

	mu   sync.Mutex
	conn *amqp.Connection
}

// channel opens a channel, and first connects if there is no connection.
func (f *forwarder) channel() (*amqp.Channel, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.conn == nil || f.conn.IsClosed() {
		conn, err := amqp.Dial(f.url)
		if err != nil {
			return nil, err
		}
		f.conn = conn
	}
	return f.conn.Channel()
}

// handle returns nil only when RabbitMQ has put the message into a queue.
func (f *forwarder) handle(ctx context.Context, d *ladder.Delivery) error {
	ch, err := f.channel()
	if err != nil {
		return ladder.Unavailable(err)
	}
	defer func() { _ = ch.Close() }()
	if err := ch.Confirm(false); err != nil {
		return err
	}
	returned := ch.NotifyReturn(make(chan amqp.Return, 1))
	const mandatory = true // RabbitMQ returns the message if no queue is bound for it
	confirm, err := ch.PublishWithDeferredConfirmWithContext(ctx, f.exchange, d.Destination, mandatory, false, d.Publishing())
	if err != nil {
		return err
	}
	confirmed, err := confirm.WaitContext(ctx)
	switch {
	case err != nil:
		return err
	case !confirmed:
		return errors.New("not confirmed: the exchange is missing, a queue is full, or the connection was lost")
	case len(returned) > 0: // a return arrives before the confirmation
		return fmt.Errorf("no queue is bound to %s for %s", f.exchange, d.Destination)
	}
	return nil
}

// docs: end

func forwarding(rabbit *ladder.Connection, url string) (*forwarder, ladder.ConsumerConfig) {
	// docs: begin
	toShop := &forwarder{url: url, exchange: "shop"}
	config := ladder.ConsumerConfig{
		Connection:     rabbit,
		Queue:          "forward-to-shop",
		Destinations:   []string{"order.reminder", "order.expired"}, // the routing keys on "shop"
		HandlerTimeout: 30 * time.Second,
	}
	// docs: end
	return toShop, config
}

func TestDelayedMessageReachesTheExchange(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.bind(t, "legacy", "order.reminder")
	toShop, config := forwarding(s.rabbit, s.url)
	t.Cleanup(func() {
		if toShop.conn != nil {
			assert.NoError(t, toShop.conn.Close())
		}
	})
	config.Retry = ladder.NoRetry{}
	s.consume(t, config, toShop.handle)
	publisher, err := ladder.NewPublisher(s.ladder, ladder.PublisherConfig{Connection: s.rabbit})
	require.NoError(t, err)
	ctx := testwait.Context(t)
	defer func() { assert.NoError(t, publisher.Close(ctx)) }()

	const delay = 500 * time.Millisecond
	sent := time.Now()
	require.NoError(t, publisher.PublishDelayed(ctx, "order.reminder", delay, amqp.Publishing{MessageId: "a", Body: []byte("17")}))
	got := s.take(t, "legacy")
	assert.GreaterOrEqual(t, time.Since(sent), delay-50*time.Millisecond)
	assert.Equal(t, []string{"shop", "order.reminder", "a", "17"}, []string{got.Exchange, got.RoutingKey, got.MessageId, string(got.Body)})

	require.NoError(t, publisher.PublishDelayed(ctx, "order.expired", delay, amqp.Publishing{}))
	failed := s.ladder.ParseDelivery(s.take(t, ladder.FailedQueue(config.Queue)))
	require.NotNil(t, failed.Failure)
	assert.Equal(t, "no queue is bound to shop for order.expired", failed.Failure.Reason)
}

func TestForwarderReportsAMissingExchangeAndReconnects(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	ctx := testwait.Context(t)
	toShop, _ := forwarding(s.rabbit, s.url)
	d := &ladder.Delivery{Destination: "order.reminder"}
	require.ErrorContains(t, toShop.handle(ctx, d), "not confirmed")

	require.NoError(t, toShop.conn.Close())
	s.bind(t, "legacy", "order.#")
	require.NoError(t, toShop.handle(ctx, d))
	assert.Equal(t, "order.reminder", s.take(t, "legacy").RoutingKey)
	require.NoError(t, toShop.conn.Close())
}
