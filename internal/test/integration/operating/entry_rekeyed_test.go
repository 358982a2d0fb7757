package operating_test

import (
	"context"
	"errors"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/ops"
)

func TestDestinationSurvivesAPolicyThatRekeysTheEntryQueue(t *testing.T) {
	t.Parallel()
	const queue, destination = "orders.inbox", "order"
	s := newSite(t, brokertest.For(t).Broker, brief)
	l, ctx := s.ladder, fixture.Unhurried(t)
	setPolicy("queues", `\.inbox$`, false, map[string]any{"dead-letter-exchange": "", "dead-letter-routing-key": "dead"})(s)
	s.durableQueue("dead", nil)
	objects := ops.ConsumerObjects{Queue: queue, Destinations: []string{destination}}
	require.NoError(t, s.isolatingNew().operator.Declare(ctx, objects))
	unit := l.Config().Unit

	// A loop of the user's own rejects an undelayed message.
	s.putDue("rejected", destination, 0, amqp.Table{ladder.HeaderAttempt: int64(7)})
	s.do(func(ch *amqp.Channel) error {
		raw := s.next(ch, queue)
		require.Equal(t, "dead", raw.RoutingKey)
		assert.Equal(t, destination, l.ParseDelivery(raw).Destination)
		assert.Equal(t, 1, l.ParseDelivery(raw).Attempt)
		return raw.Reject(false)
	})
	s.waitForDepth("dead", 1)
	letter := s.take("dead")[0]
	assert.Equal(t, destination, letter.Destination)
	assert.Equal(t, "dead", letter.RoutingKey)

	// The entry queue parks a message, which is then replayed, retried, failed and replayed again.
	deleteQueue(queue)(s)
	s.do(func(ch *amqp.Channel) error {
		return ch.QueueBind(l.EntryQueue(queue), s.keyOf("late"), l.DeliveryExchange(), false, nil)
	})
	s.putDue("parked", "late", unit, amqp.Table{})
	s.waitForDepth(l.ParkingQueue(), 1)
	var got fixture.Arrivals
	mux := ladder.Mux{"late": func(_ context.Context, d *ladder.Delivery) error {
		got.Add(d, queue)
		return errors.New("busy")
	}}
	config := ladder.ConsumerConfig{
		Connection:   fixture.Patient(s.url),
		Queue:        queue,
		Destinations: []string{destination},
		Retry:        ladder.FixedSteps{unit},
	}
	fixture.Start(t, l, config, mux.Handle)
	_, err := s.operator.ReplayParked(ctx, nil, nil)
	require.NoError(t, err)
	fixture.WaitForCount(t, s.url, ladder.FailedQueue(queue), 1)
	_, err = s.operator.ReplayFailed(ctx, ladder.FailedQueue(queue), nil)
	require.NoError(t, err)
	s.until("the replay has failed too", func() bool { return len(got.List()) >= 4 })
	var attempts []int
	for _, a := range got.List() {
		attempts = append(attempts, a.Attempt)
	}
	assert.Equal(t, []int{1, 2, 1, 2}, attempts)
}
