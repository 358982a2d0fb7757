package ladderui_test

import (
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

func TestFaultPageNamesAFullQueue(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	require.NoError(t, s.operator.Declare(testwait.Context(t), ops.ConsumerObjects{
		Queue: "orders", Destinations: []string{"order"},
		Arguments: map[string]any{"x-queue-type": "classic", "x-max-length": int64(1), "x-overflow": "reject-publish"},
	}))
	page := s.open("", true)
	route, err := s.operator.Ladder().Route(1, "order")
	require.NoError(t, err)
	for range 3 {
		require.NoError(t, s.channel().Publish(route.Exchange, route.Key, false, false, amqp.Publishing{Expiration: "1"}))
	}
	page.sees("Queue orders does not take its messages: 2 waiting in front of it since 20") // by the script
	page.sees("error: entry-stuck", "It is full", "rabbitmqctl eval", "no consumer")
}

func TestFaultLongPageShowsABlockedLevel(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	ch := s.channel()
	_, err := ch.QueueDeclare("orders", true, false, false, false, amqp.Table{"x-max-length": 1, "x-overflow": "reject-publish"})
	require.NoError(t, err)
	key, err := s.operator.Ladder().BindingKey("order")
	require.NoError(t, err)
	require.NoError(t, ch.QueueBind("orders", key, s.operator.Ladder().DeliveryExchange(), false, nil)) // only a direct binding blocks a level
	route, err := s.operator.Ladder().Route(1, "order")
	require.NoError(t, err)
	for range 41 {
		require.NoError(t, ch.Publish(route.Exchange, route.Key, false, false, amqp.Publishing{Expiration: "1"}))
	}
	s.publish("unbound", "a")
	require.Eventually(t, func() bool {
		_, found, err := ch.Get(s.operator.Ladder().ParkingQueue(), false)
		return err == nil && found
	}, testwait.Limit, 100*time.Millisecond)
	page := s.open("", true)
	page.sees("Delayed\n40", "Delayed\n40\n40 of them stuck")
	s.open("", false).sees("1 parked", "Not shown: 1 message")
}
