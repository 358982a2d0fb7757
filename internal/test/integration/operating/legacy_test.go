package operating_test

import (
	"context"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// These tests imitate the ladders of commit db53ccf. Those in internal/test/compat run its
// programs.

// legacyArguments returns the arguments that db53ccf gave a queue.
func legacyArguments(q ladder.Queue) amqp.Table {
	if strings.HasSuffix(q.Name, ".parking") {
		return amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": int64(2147483647)}
	}
	return amqp.Table{
		"x-queue-type": "quorum", "x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish",
		"x-message-ttl": q.Arguments["x-message-ttl"], "x-dead-letter-exchange": q.Arguments["x-dead-letter-exchange"],
	}
}

// makeLegacy replaces queues of the ladder with legacy ones. Queue 0 is the parking queue.
func (s *site) makeLegacy(queues ...int) {
	s.Helper()
	topology := s.ladder.Topology()
	for _, i := range queues {
		q := topology.Queues[i]
		inOrder(deleteQueue(q.Name), queueLike(q.Name, legacyArguments(q)))(s)
	}
	for _, b := range topology.Bindings {
		if b.Target == ladder.ToQueue {
			s.do(func(ch *amqp.Channel) error { return ch.QueueBind(b.Destination, b.Key, b.Source, false, nil) })
		}
	}
}

func TestLegacyLadderWorks(t *testing.T) {
	t.Parallel()
	for name, queues := range map[string][]int{"whole": {0, 1, 2, 3}, "mixed": {1, 3}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: 3, Unit: 100 * time.Millisecond})
			require.Empty(t, s.inspect().Notes)
			s.makeLegacy(queues...)

			retried := make(chan *ladder.Delivery, 1)
			stop := fixture.Start(t, s.ladder, ladder.ConsumerConfig{
				Connection: fixture.Patient(s.url), Queue: "mailer", Destinations: []string{"welcome"}, Retry: ladder.FixedSteps{700 * time.Millisecond},
			}, func(_ context.Context, d *ladder.Delivery) error {
				if d.Attempt == 1 {
					return assert.AnError
				}
				retried <- d
				return nil
			})
			p := fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: fixture.Patient(s.url)})
			require.NoError(t, p.PublishDelayed(testwait.Context(t), "welcome", 700*time.Millisecond, amqp.Publishing{}))
			assert.GreaterOrEqual(t, fixture.Receive(t, retried).Lateness, time.Duration(0), brokertest.LostOrEarly)
			require.NoError(t, stop())

			require.NoError(t, s.operator.Declare(testwait.Context(t)))
			s.healthy()
			for _, o := range []*ops.Operator{s.operator, s.newOperator(withoutAPI)} {
				report, err := o.Inspect(testwait.Context(t))
				require.NoError(t, err)
				assert.Empty(t, report.Findings)
				require.Len(t, report.Notes, 1)
				assert.Contains(t, report.Notes[0], "An early version")
			}
		})
	}
}

func TestLegacyLadderIsRepairedInKind(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	s.makeLegacy(0, 1, 2, 3, 4)
	deleteQueue("PREFIX.level-02")(s)
	require.NoError(t, s.operator.Declare(testwait.Context(t)))
	s.healthy()
	for _, q := range s.ladder.Topology().Queues {
		queueLike(q.Name, legacyArguments(q))(s)
	}

	err := s.ladder.Declare(testwait.Context(t), fixture.OpenChannel(t, s.url))
	assert.ErrorContains(t, err, "ops.Operator", "the refusal has closed the caller's channel")
}

func TestLegacyLadderHidesNoOtherDifference(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	s.makeLegacy(0, 1)
	level := s.ladder.Topology().Queues[2]
	for argument, value := range map[string]any{"x-message-ttl": int64(1), "x-delivery-limit": int64(3), "x-queue-leader-locator": "client-local"} {
		arguments := legacyArguments(level)
		arguments[argument] = value
		inOrder(deleteQueue(level.Name), queueLike(level.Name, arguments))(s)
		var mismatch *ladder.TopologyMismatchError
		require.ErrorAs(t, s.operator.Declare(testwait.Context(t)), &mismatch, argument)
		assert.Equal(t, level.Name, mismatch.Object)
		assert.Equal(t, argument, mismatch.Argument)
		s.findsSaying(ops.QueueDifferent, "queue "+level.Name, argument)
	}
}

func TestLegacyParkingQueueOfAForeignLadder(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow()).beside(ladder.Config{Format: ladder.FormatNServiceBusV2})
	s.do(func(ch *amqp.Channel) error {
		return ch.ExchangeDeclare(s.ladder.DeliveryExchange(), "topic", true, false, false, false, nil)
	})
	parking := s.ladder.Parking().Queues[0]
	queueLike(parking.Name, legacyArguments(parking))(s)
	require.NoError(t, s.operator.AddParkingPolicy(testwait.Context(t)))
	assert.Contains(t, s.exchanges(), s.ladder.UnroutableExchange())
}

func TestLegacyChainOfExchanges(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, ladder.Config{Levels: 2, Unit: 100 * time.Millisecond})
	unbind("PREFIX.level-00", "PREFIX.level-01", "0.1.#")(s)
	s.do(func(ch *amqp.Channel) error {
		return ch.ExchangeUnbind(s.ladder.DeliveryExchange(), "0.0.#", s.ladder.Level(1), false, nil)
	})
	s.do(func(ch *amqp.Channel) error {
		return ch.ExchangeBind(s.ladder.Level(0), "0.#", s.ladder.Level(1), false, nil)
	})
	s.healthy()

	unbind("PREFIX.level-01", "PREFIX.level-01", "1.#")(s)
	s.finds(ops.BindingMissing, "")
	s.declare()
	s.healthy()

	s.publish(s.ladder.Level(1), "0.0."+boundDestination, amqp.Publishing{})
	assert.Len(t, s.take(boundQueue), 1, "two ways lead to one queue")
}

// RabbitMQ cuts its refusal at 255 bytes. With these lengths, the cut is in or near the last value.
func TestLegacyQueueWithALongName(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow(classic))
	for length := 98; length <= 100; length++ {
		long := s.beside(ladder.Config{Levels: 1, Name: strings.Repeat("n", length-len(s.vhost+".1x1s.parking"))})
		parking := long.ladder.Parking().Queues[0]
		queueLike(parking.Name, legacyArguments(parking))(long)
		require.NoError(t, long.operator.Declare(testwait.Context(t)))
	}
}
