package operating_test

import (
	"context"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

const (
	salesExchange = "sales.events"
	salesQueue    = "sales"
)

// salesKeys has the empty key, and a key that is also a bound destination.
var salesKeys = []string{"", boundDestination}

// newSalesSite returns a site whose ladder is not yet connected to salesExchange.
func newSalesSite(t *testing.T, levels int) *site {
	t.Helper()
	s := newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: levels, Unit: 10 * time.Minute})
	brokertest.UseLevels(t, s.url)
	s.declareSales(nil)
	s.subscribeSales(salesExchange)
	return s
}

func (s *site) declareSales(arguments amqp.Table) {
	s.Helper()
	s.do(func(ch *amqp.Channel) error {
		return ch.ExchangeDeclare(salesExchange, "direct", true, false, false, false, arguments)
	})
}

func (s *site) subscribeSales(exchange string) {
	s.Helper()
	ch := fixture.ChannelOn(s, s.conn)
	_, err := ch.QueueDeclare(salesQueue, true, false, false, false, nil)
	require.NoError(s, err)
	for _, key := range salesKeys {
		require.NoError(s, ch.QueueBind(salesQueue, key, exchange, false, nil))
	}
}

// connectSales closes its publisher at once, so that nothing renews the bindings.
func (s *site) connectSales() {
	s.Helper()
	p, err := ladder.NewPublisher(s.ladder, ladder.PublisherConfig{Connection: fixture.Patient(s.url), Exchange: salesExchange})
	require.NoError(s, err)
	assert.NoError(s, p.Ping(fixture.Unhurried(s)))
	require.NoError(s, p.Close(fixture.Unhurried(s)))
}

func (s *site) salesRoute(delay time.Duration) ladder.Route {
	s.Helper()
	route, err := s.ladder.Route(delay, entry.ExchangeAddress(salesExchange))
	require.NoError(s, err)
	return route
}

// putSales publishes a message for each key. Its header says that it is due after dueIn.
func (s *site) putSales(route ladder.Route, dueIn time.Duration, keys ...string) {
	s.Helper()
	for _, key := range keys {
		s.publish(route.Exchange, key, amqp.Publishing{
			MessageId: "key=" + key,
			Headers:   amqp.Table{"CC": []any{route.Key}, ladder.HeaderNotBefore: time.Now().Add(dueIn).UnixMilli()},
		})
	}
}

// takeSales checks that only the subscriber has a message for each of salesKeys, and removes them.
func (s *site) takeSales() {
	s.Helper()
	fixture.WaitForCount(s, s.url, salesQueue, len(salesKeys))
	ch := fixture.ChannelOn(s, s.conn)
	for range salesKeys {
		raw, _, err := ch.Get(salesQueue, true)
		require.NoError(s, err)
		assert.Equal(s, raw.MessageId, "key="+raw.RoutingKey)
		assert.Equal(s, salesExchange, s.ladder.ParseDelivery(raw).Exchange)
	}
	assert.Zero(s, fixture.MessageCount(s, s.url, boundQueue))
}

func requireSalesUnbound(t *testing.T, result ops.Result, says string) {
	t.Helper()
	require.Zero(t, result.Done)
	require.NotEmpty(t, result.Errors)
	for _, err := range result.Errors {
		require.ErrorIs(t, err, ops.ErrUnbound)
		require.ErrorContains(t, err, says)
	}
}

func (s *site) requireSalesParked() {
	s.Helper()
	fixture.WaitForCount(s, s.url, s.ladder.ParkingQueue(), len(salesKeys))
	list, err := s.operator.ListParked(fixture.Unhurried(s), 10)
	require.NoError(s, err)
	require.Len(s, list, len(salesKeys))
	for _, p := range list {
		require.Equal(s, []string{"ladder-exchange~sales~events", salesExchange, p.MessageID}, []string{p.Destination, p.ToExchange, "key=" + p.Key})
	}
}

func (s *site) replaySales(o *ops.Operator, choose func(ops.Parked) string) ops.Result {
	s.Helper()
	fixture.WaitForCount(s, s.url, s.ladder.ParkingQueue(), len(salesKeys))
	result, err := o.ReplayParked(fixture.Unhurried(s), choose, nil)
	require.NoError(s, err)
	return result
}

// newShop returns a site with a quick ladder, and the topic exchange "shop" that leads to the queue
// "billing".
func newShop(t *testing.T, arguments amqp.Table) *site {
	t.Helper()
	s := newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: 4, Unit: 10 * time.Millisecond})
	s.routeTo("shop", "topic", "#", "billing", arguments)
	return s
}

// routeTo declares an exchange and a queue, and binds them.
func (s *site) routeTo(exchange, kind, key, queue string, arguments amqp.Table) {
	s.Helper()
	fixture.Declaring(s, s.url, func(ch *amqp.Channel) error {
		if err := ch.ExchangeDeclare(exchange, kind, true, false, false, false, nil); err != nil {
			return err
		}
		if _, err := ch.QueueDeclare(queue, true, false, false, false, arguments); err != nil {
			return err
		}
		return ch.QueueBind(queue, key, exchange, false, nil)
	})
}

// failing starts a consumer that fails each message twice, and returns its deliveries.
func (s *site) failing(t *testing.T, queue string, connection *ladder.Connection) (seen <-chan *ladder.Delivery, stop func() error) {
	t.Helper()
	deliveries := make(chan *ladder.Delivery, 1000)
	config := ladder.ConsumerConfig{Connection: connection, Queue: queue, Retry: ladder.FixedSteps{50 * time.Millisecond}}
	return deliveries, fixture.Start(t, s.ladder, config, func(_ context.Context, d *ladder.Delivery) error {
		deliveries <- d
		return fixture.ErrTest
	})
}

func (s *site) replayBilling(n int) {
	s.Helper()
	fixture.WaitForCount(s, s.url, "billing.failed", n)
	result, err := s.operator.ReplayFailed(testwait.Context(s), "billing", nil)
	require.NoError(s, err)
	require.Equal(s, n, result.Done, "%v", result.Errors)
}

// feedExchange declares a topic exchange, connects it, and sends it n messages through the ladder.
// It closes the publisher, which would otherwise repair the objects.
func (s *site) feedExchange(t *testing.T, exchange string, n int) {
	t.Helper()
	s.do(func(ch *amqp.Channel) error {
		return ch.ExchangeDeclare(exchange, "topic", true, false, false, false, nil)
	})
	p := fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: fixture.Patient(s.url), Exchange: exchange})
	for range n {
		require.NoError(t, p.PublishDelayed(fixture.Unhurried(t), "order", 0, amqp.Publishing{}))
	}
	fixture.ClosePublisher(t, p)
}
