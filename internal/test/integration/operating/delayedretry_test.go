package operating_test

import (
	"strconv"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/ops"
)

// brokerWithDelayedRetry skips the test before RabbitMQ 4.3.
func brokerWithDelayedRetry(t *testing.T) *brokertest.Broker {
	t.Helper()
	broker := brokertest.For(t).Broker
	if version.Before(broker.Version(), 4, 3, 0) {
		t.Skip("delayed retries need RabbitMQ 4.3")
	}
	return broker
}

// delayRetries makes all quorum queues hide returned messages for longer than any test runs.
func delayRetries(s *site) {
	s.putPolicy("retry", ".*", 0, map[string]any{"delayed-retry-type": "all", "delayed-retry-min": 3_600_000})
}

func TestInspectionChangesNothing(t *testing.T) {
	t.Parallel()
	check := func(t *testing.T, broker *brokertest.Broker, prepare func(*site)) {
		t.Helper()
		const n = 8
		s := newSite(t, broker, ladder.Config{Levels: 3})
		prepare(s)
		got, began := s.collect(), time.Now()
		for i := range n {
			s.publish("", s.ladder.ParkingQueue(), amqp.Publishing{MessageId: strconv.Itoa(i)})
			due := amqp.Table{ladder.HeaderNotBefore: time.Now().Add(4 * time.Second).UnixMilli()}
			s.publish(s.ladder.Level(2), "1.0.0."+boundDestination, amqp.Publishing{MessageId: strconv.Itoa(i), Headers: due})
		}
		for range 3 {
			s.inspect()
			s.waitForDepth(s.ladder.ParkingQueue(), n)
		}
		// Messages that fall due can pass the one that an inspection holds at that moment.
		ordered := time.Since(began) < 4*time.Second
		arrived, parked := got.WaitFor(t, n), s.take(s.ladder.ParkingQueue())
		fixture.RequireOnTime(t, arrived)
		require.Len(t, parked, n)
		for i := range n {
			if ordered {
				assert.Equal(t, strconv.Itoa(i), arrived[i].MessageId)
			}
			assert.Equal(t, strconv.Itoa(i), parked[i].MessageId)
		}
	}
	t.Run("no policy", func(t *testing.T) {
		t.Parallel()
		check(t, brokertest.For(t).Broker, func(*site) {})
	})
	t.Run("delayed retry", func(t *testing.T) {
		t.Parallel()
		check(t, brokerWithDelayedRetry(t), delayRetries)
	})
}

func TestQueuesWithDelayedRetryAreNotRead(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokerWithDelayedRetry(t), fixture.Slow())
	brokertest.UseLevels(t, s.url)
	to := s.beside(fixture.Slow(classic, fixture.Named("other")))
	to.declareConsumers()
	s.declareConsumers("mailer")
	delayRetries(s)
	s.park(1, "misspelt")
	s.putFailed("mailer", "1")
	s.publish("", s.ladder.Level(3), amqp.Publishing{})

	ctx, o := fixture.Unhurried(t), s.operator
	refused := func(_ any, err error) {
		t.Helper()
		require.ErrorContains(t, err, "policy retry")
		require.ErrorIs(t, err, ops.ErrDelayedRetry)
	}
	refused(o.ListParked(ctx, 1))
	refused(s.filtered(omitStatistics).operator.ListParked(ctx, 1))
	refused(o.ListFailed(ctx, "mailer", 1))
	refused(o.ReplayParked(ctx, nil, nil))
	refused(o.ReplayFailed(ctx, "mailer", func(*ladder.Delivery) bool { return false }))
	refused(o.DropParked(ctx, "test", func(ops.Parked) bool { return false }))
	refused(o.Move(ctx, to.operator, nil))
	refused(o.Realign(ctx, nil))
	report, err := o.Glance(ctx)
	require.NoError(t, err)
	assert.True(t, report.Parking.Limited && report.FailedQueues[0].Limited)
	s.findsSaying(ops.PolicyDelayedRetry, "policy retry", s.ladder.Level(0))
	s.findsSaying(ops.PolicyDelayedRetry, "policy retry", "mailer.failed")
	var waiting *ladder.NotEmptyError
	require.ErrorAs(t, fixture.Internals.RemoveIfEmpty(ctx, s.ladder, fixture.ChannelOn(t, s.conn)), &waiting)
	assert.Equal(t, map[string]int{s.ladder.Level(3): 1, s.ladder.ParkingQueue(): 1}, waiting.Messages)

	setPolicy("queues", ".*", true, map[string]any{"delayed-retry-type": "disabled"})(s)
	assert.Empty(t, objectsWith(s.inspect(), ops.PolicyDelayedRetry), "the operator policy wins")
	listed, err := o.ListFailed(ctx, "mailer", 1)
	require.NoError(t, err)
	assert.Len(t, listed, 1)
	s.waitForDepth("mailer.failed", 1)
}

func TestFaultHiddenMessagesAreNotRemoved(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokerWithDelayedRetry(t), fixture.Slow())
	to := s.beside(fixture.Slow(classic, fixture.Named("other")))
	to.declareConsumers()
	delayRetries(s)
	hidden := map[string]int{s.ladder.Level(3): 1, s.ladder.ParkingQueue(): 1}
	for queue := range hidden {
		s.publish("", queue, amqp.Publishing{})
		s.until("the message is hidden", func() bool {
			found := false
			s.do(func(ch *amqp.Channel) (err error) {
				_, found, err = ch.Get(queue, false)
				return err
			})
			return !found
		})
	}
	require.NoError(t, s.broker.DeletePolicy(testwait.Context(t), s.vhost, "retry", false))

	var waiting *ladder.NotEmptyError
	require.ErrorAs(t, s.operator.Remove(fixture.Unhurried(t)), &waiting)
	assert.Equal(t, hidden, waiting.Messages)
	_, err := hasty(s.operator).Move(fixture.Unhurried(t), to.operator, nil)
	require.ErrorAs(t, err, &waiting)
	assert.Equal(t, hidden, waiting.Messages)
}
