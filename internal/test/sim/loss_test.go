package sim_test

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// This file tests what programs log when the broker has lost their queues.

const (
	ladderIsGone = `level=ERROR msg="ladder: queues of the ladder are gone with their waiting messages`
	queueIsGone  = `level=ERROR msg="ladder: queue is gone with its messages, and is declared again; you must restore its bindings`
)

func withEmptyBroker(t *testing.T, format ladder.Format, test func(*simulation)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := newSimulation(t, &scenario{version: newVersion, ladderType: ladder.Quorum}, new(history))
		t.Cleanup(func() { time.Sleep(stallLimit) })
		var err error
		s.ladder, err = ladder.New(ladder.Config{Format: format})
		require.NoError(t, err)
		test(s)
	})
}

func (s *simulation) restartBroker(losesData bool) {
	s.broker.update(func() {
		s.broker.restart(time.Second)
		if losesData {
			clear(s.broker.queues)
			clear(s.broker.exchanges)
		}
	})
	time.Sleep(time.Minute)
}

func TestPublisherLogsThatTheBrokerHasLostTheLadder(t *testing.T) {
	t.Parallel()
	for _, format := range []ladder.Format{ladder.FormatLadder, ladder.FormatCelery} {
		withEmptyBroker(t, format, func(s *simulation) {
			t := s.t
			first, firstLog := s.readyPublisher()
			second, secondLog := s.readyPublisher() // finds the ladder, and does not declare it
			s.restartBroker(false)
			require.NoError(t, first.Ping(t.Context()))
			assert.Zero(t, firstLog.count("ERROR")+secondLog.count("ERROR"), "a first start, and a restart")
			for _, p := range []*ladder.Publisher{first, second, first} {
				s.restartBroker(true)
				require.NoError(t, p.Ping(t.Context()))
			}
			assert.Equal(t, 2, firstLog.count(ladderIsGone))
			assert.Equal(t, 1, secondLog.count(ladderIsGone))
		})
	}
}

func TestConsumerLogsThatTheBrokerHasLostItsQueue(t *testing.T) {
	t.Parallel()
	withEmptyBroker(t, ladder.FormatLadder, func(s *simulation) {
		t, rabbit, log := s.t, s.connect(&client{name: "service"}), new(logText)
		rabbit.Logger = slog.New(slog.NewTextHandler(log, nil))
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		var consumers []*ladder.Consumer
		for queue, arguments := range map[string]amqp.Table{"billing": nil, "temporary": {"x-expires": 60_000}} {
			c, err := ladder.NewConsumer(s.ladder, ladder.ConsumerConfig{Connection: rabbit, Queue: queue, QueueArguments: arguments})
			require.NoError(t, err)
			running.Go(func() {
				assert.NoError(t, c.Run(t.Context(), func(context.Context, *ladder.Delivery) error { return nil }))
			})
			<-c.Ready()
			consumers = append(consumers, c)
		}
		s.restartBroker(false)
		assert.Zero(t, log.count("ERROR"), "a first start, and a restart")
		s.restartBroker(true)
		assert.Equal(t, 1, log.count(ladderIsGone))
		assert.Equal(t, 1, log.count(queueIsGone), "a temporary queue may go")
		assert.Equal(t, 1, log.count("queue=billing host="))
		for _, c := range consumers {
			assert.NoError(t, c.Healthy())
		}
	})
}
