package operating_test

import (
	"context"
	"log/slog"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// rankedIDs name the messages of publishRanked after their priorities.
var rankedIDs = []string{"zero", "none", "nine"}

// rankedChannel returns a channel that tells the priority 0 from no priority.
func (s *site) rankedChannel() *amqp.Channel {
	s.Helper()
	config := session.Config{URLs: []string{s.url}, DialTimeout: testwait.Limit, SetupTimeout: testwait.Limit, WriteTimeout: testwait.Limit}
	opened, err := session.Open(testwait.Context(s), config, slog.New(slog.DiscardHandler))
	require.NoError(s, err)
	s.Cleanup(func() { opened.Drop(amqp.ErrClosed) })
	return opened.Channel
}

func (s *site) publishRanked(exchange, key string) {
	s.Helper()
	ch := s.rankedChannel()
	for _, id := range rankedIDs {
		msg := amqp.Publishing{MessageId: id, DeliveryMode: amqp.Persistent, UserId: s.login()}
		switch id {
		case "zero":
			session.SetZeroPriority(&msg)
		case "nine":
			msg.Priority = 9
		}
		require.NoError(s, ch.Publish(exchange, key, false, false, msg))
	}
}

// takeRanks returns the priorities with which the broker stores the messages of publishRanked.
func (s *site) takeRanks(queue string) map[string]any {
	s.Helper()
	ch := s.rankedChannel()
	ranks := map[string]any{}
	for range rankedIDs {
		raw := s.next(ch, queue)
		ranks[raw.MessageId] = nil
		if raw.Priority > 0 || session.HasZeroPriority(&raw) {
			ranks[raw.MessageId] = int(raw.Priority)
		}
	}
	return ranks
}

// No step can restore a priority 0 that an earlier step has lost, so one look at the end is enough.
func TestCopiesKeepTheirRank(t *testing.T) {
	t.Parallel()
	s, ctx := newSite(t, brokertest.For(t).Broker, fixture.Slow()), fixture.Unhurried(t)
	brokertest.UseLevels(t, s.url)
	const queue = "ranked"
	n := len(rankedIDs)
	got := &fixture.Arrivals{}
	config := ladder.ConsumerConfig{Connection: fixture.Patient(s.url), Queue: queue, Retry: ladder.FixedSteps{40 * time.Minute}}
	stop := fixture.Start(t, s.ladder, config, func(_ context.Context, d *ladder.Delivery) error {
		got.Add(d, queue)
		return fixture.ErrTest
	})
	s.publishRanked("", queue)
	s.waitForDepth(s.ladder.Level(2), n)

	for id, m := range s.scanDelayed() {
		assert.LessOrEqual(t, m.Message.DeliveryMode, amqp.Persistent, id)
	}
	s.does(n)(s.operator.StopDelayed(ctx, ops.ScanConfig{}, everything))
	s.does(n)(s.operator.ReplayStopped(ctx, ops.ReplayStoppedConfig{Now: true}, nil))
	s.waitForDepth(ladder.FailedQueue(queue), n)
	require.NoError(t, stop())
	listed, err := s.operator.ListFailed(ctx, queue, n)
	require.NoError(t, err)
	require.Len(t, listed, n)
	for _, d := range listed {
		assert.Equal(t, amqp.Persistent, d.DeliveryMode, d.MessageId)
	}
	require.Len(t, got.List(), 2*n)
	for _, d := range got.List() {
		assert.Equal(t, amqp.Persistent, d.DeliveryMode, d.MessageId)
		assert.Equal(t, map[string]uint8{"nine": 9}[d.MessageId], d.Priority, d.MessageId)
		assert.Equal(t, s.login(), d.UserId, d.MessageId)
	}

	s.does(n)(s.operator.ReplayFailed(ctx, queue, nil))
	assert.Equal(t, map[string]any{"zero": 0, "none": nil, "nine": 9}, s.takeRanks(queue))
}

func TestMovesAndParkingKeepThePriorityZero(t *testing.T) {
	t.Parallel()
	s, ctx := newSite(t, brokertest.For(t).Broker, fixture.Slow()), fixture.Unhurried(t)
	to := s.beside(fixture.Slow(fixture.Named("next")), withoutAPI)
	to.declare()
	next := to.newOperator()
	n := len(rankedIDs)
	for _, delay := range []time.Duration{0, 40 * time.Minute} {
		route, err := s.ladder.Route(delay, "ranked")
		require.NoError(t, err)
		s.publishRanked(route.Exchange, route.Key)
	}
	s.waitForDepth(s.ladder.ParkingQueue(), n)
	s.waitForDepth(s.ladder.Level(2), n)
	assertRanks := func(queue string) {
		ranks := s.takeRanks(queue)
		delete(ranks, "nine") // RabbitMQ 4.0 to 4.2 can't have it in the ladder
		assert.Equal(t, map[string]any{"zero": 0, "none": nil}, ranks, queue)
	}

	s.does(n)(s.operator.MoveParked(ctx, to.operator, nil))
	to.do(func(ch *amqp.Channel) error {
		fixture.DeclareBound(t, ch, to.ladder, "ranked", "ranked")
		return nil
	})
	s.does(n)(next.ReplayParked(ctx, nil, nil))
	assertRanks("ranked")

	s.does(n)(s.newOperator(withoutAPI).Move(ctx, to.operator, nil))
	s.does(n)(next.Realign(ctx, nil))
	s.does(n)(next.StopDelayed(ctx, ops.ScanConfig{}, everything))
	assertRanks(to.ladder.StoppedQueue())
}
