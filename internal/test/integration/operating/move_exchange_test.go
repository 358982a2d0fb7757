package operating_test

import (
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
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

func TestRealignKeepsExchangeAndKey(t *testing.T) {
	t.Parallel()
	s := newSalesSite(t, 3)
	s.connectSales()
	s.do(func(ch *amqp.Channel) error { return s.ladder.DeclareHolding(fixture.Unhurried(t), ch) })
	held := s.salesRoute(0)
	held.Exchange = s.ladder.HoldingQueue(entry.ExchangeAddress(salesExchange))
	for i, route := range []ladder.Route{s.salesRoute(40 * time.Minute), held} {
		s.putSales(route, -time.Minute, salesKeys...)
		s.putSales(route, 20*time.Minute, "")
		result, err := s.operator.Realign(fixture.Unhurried(t), nil)
		require.NoError(t, err)
		require.Empty(t, result.Errors)
		fixture.WaitForCount(t, s.url, s.ladder.Level(1), i+1)
		s.takeSales()
	}
}

// The program that copied CC has also copied a due time that has passed.
func TestRealignLeavesAMessageWithACopiedCC(t *testing.T) {
	t.Parallel()
	s := newSalesSite(t, 2)
	route, err := s.ladder.Route(20*time.Minute, boundDestination)
	require.NoError(t, err)
	s.putSales(s.salesRoute(20*time.Minute), -time.Minute, route.Key)
	result, err := s.operator.Realign(fixture.Unhurried(t), nil)
	require.NoError(t, err)
	require.Zero(t, result.Done, brokertest.LostOrEarly)
	require.Len(t, result.Errors, 1)
	assert.ErrorContains(t, result.Errors[0], "header CC")
}

func TestMoveKeepsExchangeAndKey(t *testing.T) {
	t.Parallel()
	from := newSalesSite(t, 3)
	to := from.beside(ladder.Config{Levels: 2, Unit: time.Hour})
	to.declare()
	route := from.salesRoute(40 * time.Minute)
	from.putSales(route, -time.Minute, salesKeys...)
	from.putSales(route, 40*time.Minute, "", "too.many.words")
	move := func() ops.Result {
		result, err := from.newOperator(withoutAPI).Move(fixture.Unhurried(t), to.operator, nil)
		require.NoError(t, err)
		return result
	}
	requireSalesUnbound(t, move(), "declare --exchange sales.events`")

	to.connectSales()
	result := move()
	assert.Equal(t, 3, result.Done)
	require.Len(t, result.Errors, 1)
	require.ErrorIs(t, result.Errors[0], ladder.ErrInvalidDestination)
	assert.Regexp(t, "at most 2 words.*exchange sales.events", result.Errors[0].Error())
	to.takeSales()
	fixture.WaitForCount(t, to.url, to.ladder.Level(0), 1)
	fixture.WaitForCount(t, from.url, from.ladder.Level(2), 1)
}
