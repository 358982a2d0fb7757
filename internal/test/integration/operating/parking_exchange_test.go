package operating_test

import (
	"context"
	"errors"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/ops"
)

// parkSales parks a message for each of salesKeys. The ladder must not reach the exchange.
func (s *site) parkSales() {
	s.Helper()
	s.putSales(s.salesRoute(0), 0, salesKeys...)
	s.requireSalesParked()
}

func TestParkedForADeletedExchange(t *testing.T) {
	t.Parallel()
	s := newSalesSite(t, 2)
	s.connectSales()
	deleteExchange(salesExchange)(s)
	s.parkSales()
	requireSalesUnbound(t, s.replaySales(s.operator, nil), "declare --exchange sales.events`")
	s.declareSales(nil)
	requireSalesUnbound(t, s.replaySales(s.operator, nil), "declare --exchange sales.events`")
	s.connectSales()
	requireSalesUnbound(t, s.replaySales(s.operator, nil), "exchange sales.events has no bindings")
	s.subscribeSales(salesExchange)
	assert.Len(t, s.replaySales(s.operator, nil).Unseen, 1, "the limits of subscribers")
	s.takeSales()
}

func TestParkedForAnExchangeWithOnlyAnAlternate(t *testing.T) {
	t.Parallel()
	s := newSalesSite(t, 2)
	s.subscribeSales("amq.fanout")
	alternate := map[string]any{"alternate-exchange": "amq.fanout"}
	for _, arguments := range []amqp.Table{alternate, nil} {
		deleteExchange(salesExchange)(s)
		s.parkSales()
		if arguments == nil {
			setPolicy("exchanges", "^sales", false, alternate)(s)
		}
		s.declareSales(arguments)
		s.connectSales()
		require.Empty(t, s.replaySales(s.operator, nil).Errors)
		s.takeSales()
	}
}

func TestParkedForAnUnconnectedExchange(t *testing.T) {
	t.Parallel()
	from := newSalesSite(t, 2)
	from.parkSales()
	from.replaySales(from.newOperator(withoutAPI), nil) // parks them again
	from.requireSalesParked()

	to := from.beside(ladder.Config{Levels: 3, Unit: time.Hour})
	to.declare()
	to.connectSales()
	fixture.WaitForCount(t, from.url, from.ladder.ParkingQueue(), len(salesKeys))
	_, err := from.operator.MoveParked(fixture.Unhurried(t), to.operator, nil)
	require.NoError(t, err)
	to.requireSalesParked()
	require.Empty(t, to.replaySales(to.operator, nil).Errors)
	to.takeSales()

	from.parkSales()
	require.Empty(t, from.replaySales(from.operator, func(ops.Parked) string { return boundDestination }).Errors)
	for _, a := range from.collect().WaitFor(t, len(salesKeys)) {
		assert.Equal(t, boundDestination, a.Destination)
	}
}

func TestParkedWithACopiedCCKeepsItsDestination(t *testing.T) {
	t.Parallel()
	s := newSalesSite(t, 2)
	s.putSales(s.salesRoute(0), 0, "0.0.billing")
	fixture.WaitForCount(t, s.url, s.ladder.ParkingQueue(), 1)
	list, err := s.operator.ListParked(fixture.Unhurried(t), 1)
	require.NoError(t, err)
	require.Len(t, list, 1)
	assert.Equal(t, "billing", list[0].Destination)
	assert.Empty(t, list[0].ToExchange)
}

func TestFailedAfterADelayToAnExchange(t *testing.T) {
	t.Parallel()
	s := newSalesSite(t, 2)
	s.connectSales()
	for _, key := range salesKeys {
		s.do(func(ch *amqp.Channel) error { return ch.QueueBind(boundQueue, key, salesExchange, false, nil) })
		s.publish(salesExchange, key, amqp.Publishing{MessageId: "direct, key=" + key})
	}
	s.putSales(s.salesRoute(0), 0, salesKeys...)
	check := func(d *ladder.Delivery) {
		assert.Regexp(t, "key="+d.RoutingKey+"$", d.MessageId)
		assert.Equal(t, []string{salesExchange, d.RoutingKey}, []string{d.Exchange, d.Destination}, d.MessageId)
		assert.NotContains(t, d.Headers, "CC")
		assert.Empty(t, d.Deaths)
	}
	stop := fixture.Start(t, s.ladder, ladder.ConsumerConfig{Connection: fixture.Patient(s.url), Queue: boundQueue},
		func(context.Context, *ladder.Delivery) error { return ladder.Permanent(errors.New("broken")) })
	failed, n := ladder.FailedQueue(boundQueue), 2*len(salesKeys)
	fixture.WaitForCount(t, s.url, failed, n)
	require.NoError(t, stop())
	list, err := s.operator.ListFailed(fixture.Unhurried(t), failed, n)
	require.NoError(t, err)
	require.Len(t, list, n)
	for _, d := range list {
		check(d)
	}

	fixture.WaitForCount(t, s.url, failed, n)
	_, err = s.operator.ReplayFailed(fixture.Unhurried(t), failed, nil)
	require.NoError(t, err)
	for _, a := range s.collect().WaitFor(t, n) {
		check(a.Delivery)
	}
	assert.Equal(t, n, fixture.MessageCount(t, s.url, salesQueue), "the other subscriber gets no copies")
}

// A subscriber can be named like a failed queue. Its messages have not failed in the entry queue.
func TestReplayDoesNotRepeatAnEventForAllSubscribers(t *testing.T) {
	t.Parallel()
	const queue = "payments.failed"
	s := newSalesSite(t, 2)
	s.connectSales()
	queueLike(queue, nil)(s)
	s.do(func(ch *amqp.Channel) error { return ch.QueueBind(queue, salesKeys[0], salesExchange, false, nil) })
	s.putSales(s.salesRoute(0), 0, salesKeys[0])
	fixture.WaitForCount(t, s.url, queue, 1)
	result, _ := s.operator.ReplayFailed(fixture.Unhurried(t), queue, nil)
	assert.Equal(t, []int{0, 1}, []int{result.Done, result.Kept})
}
