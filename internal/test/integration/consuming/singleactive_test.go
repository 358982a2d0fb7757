package consuming_test

import (
	"context"
	"strconv"
	"strings"
	"sync/atomic"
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
)

// TestSingleActiveConsumersTakeTurns stops the active consumer of a queue while its handler runs.
// The next one must wait for that.
func TestSingleActiveConsumersTakeTurns(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		existing amqp.Table
		passive  bool
	}{
		"declared": {},
		"quorum": {existing: amqp.Table{
			"x-queue-type": "quorum", "x-single-active-consumer": true, "x-max-length": int64(1000),
			"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "123", "x-overflow": "reject-publish",
		}},
		"classic": {existing: amqp.Table{"x-single-active-consumer": true, "x-message-ttl": int32(3_600_000), "x-max-priority": int64(5)}},
		"passive": {existing: amqp.Table{"x-single-active-consumer": true}, passive: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, url := fixture.Small(t), brokertest.VHost(t)
			ch := fixture.OpenChannel(t, url)
			config := ladder.ConsumerConfig{Queue: "work", Passive: c.passive, Concurrency: 1}
			if c.existing == nil {
				config.QueueArguments = map[string]any{"x-single-active-consumer": true}
			} else {
				_, err := ch.QueueDeclare("work", true, false, false, false, c.existing)
				require.NoError(t, err)
			}
			if c.passive {
				require.NoError(t, l.Declare(testwait.Context(t), ch))
			}
			begun, end := make(chan struct{}), make(chan struct{})
			var ended atomic.Bool
			config.Connection = fixture.ConnectionTo(url)
			stop := fixture.Start(t, l, config, func(context.Context, *ladder.Delivery) error {
				begun <- struct{}{}
				<-end
				ended.Store(true)
				return nil
			})
			for range 4 {
				require.NoError(t, ch.Publish("", "work", true, false, amqp.Publishing{}))
			}
			fixture.Receive(t, begun)
			turns := make(chan bool, 4)
			config.Connection = fixture.ConnectionTo(url)
			fixture.Start(t, l, config, func(context.Context, *ladder.Delivery) error {
				turns <- ended.Load()
				return nil
			})
			stopped := make(chan error, 1)
			go func() { stopped <- stop() }()
			select {
			case <-turns:
				assert.Fail(t, "the next consumer began beside a handler")
			case <-time.After(500 * time.Millisecond):
			}
			close(end)
			require.NoError(t, fixture.Receive(t, stopped))
			for range 3 {
				assert.True(t, fixture.Receive(t, turns))
			}
		})
	}
}

// TestOtherConsumersNeedNotWait does the same with queues that have no such argument, but others.
// The messages that no handler has started on go to the next consumer at once.
func TestOtherConsumersNeedNotWait(t *testing.T) {
	t.Parallel()
	for name, arguments := range map[string]amqp.Table{
		"plain":  nil,
		"quorum": {"x-queue-type": "quorum", "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "123", "x-delivery-limit": int64(7)},
		"off":    {"x-queue-type": "quorum", "x-single-active-consumer": false, "x-expires": int64(3_600_000)},
		"classic": {
			"x-expires": int32(3_600_000), "x-message-ttl": int64(3_600_000), "x-dead-letter-exchange": "amq.fanout", "x-max-length": int64(9),
			"x-max-length-bytes": int64(1_000_000), "x-max-priority": int8(5), "x-overflow": "reject-publish",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, url := fixture.Small(t), brokertest.VHost(t)
			ch := fixture.OpenChannel(t, url)
			_, err := ch.QueueDeclare("work", true, false, false, false, arguments)
			require.NoError(t, err)
			begun, end := make(chan struct{}), make(chan struct{})
			stop := fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "work", Concurrency: 1, ShutdownTimeout: testwait.Limit}, func(context.Context, *ladder.Delivery) error {
				begun <- struct{}{}
				<-end
				return nil
			})
			for range 2 {
				require.NoError(t, ch.Publish("", "work", true, false, amqp.Publishing{}))
			}
			fixture.Receive(t, begun)
			stopped := make(chan error, 1)
			go func() { stopped <- stop() }()
			fixture.WaitForCount(t, url, "work", 1)
			close(end)
			require.NoError(t, fixture.Receive(t, stopped))
		})
	}
}

func TestSingleActiveConsumersKeepTheOrderAtAStop(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"classic", "quorum"} {
		for name, c := range map[string]struct {
			config      ladder.ConsumerConfig
			interrupted bool
		}{
			"large prefetch": {config: ladder.ConsumerConfig{Prefetch: 50}},
			"passive":        {config: ladder.ConsumerConfig{Passive: true}},
			"interrupted":    {interrupted: true},
		} {
			t.Run(kind+", "+name, func(t *testing.T) {
				t.Parallel()
				s := newService(t, brokertest.VHost(t), amqp.Table{"x-queue-type": kind, singleActive: true})
				config := c.config
				config.Concurrency = 1
				first, stop := s.start("first", config)
				s.answers(untilStopping(first, c.interrupted))
				s.send(60)
				s.awaitCalls(1)
				s.answers(nil)
				s.start("second", config)
				require.NoError(t, stop())
				s.awaitAll()
				var want, got []string
				if c.interrupted {
					want = []string{"0"}
				}
				for i := range s.sent {
					want = append(want, strconv.Itoa(i))
				}
				for _, call := range s.list() {
					got = append(got, call.id)
				}
				assert.Equal(t, strings.Join(want, " "), strings.Join(got, " "))
				s.assertUndisturbed()
			})
		}
	}
}

// untilStopping returns an answer that waits until the consumer's shutdown has begun.
func untilStopping(c *ladder.Consumer, interrupted bool) func() error {
	return func() error {
		testwait.Poll(testwait.Limit, func() bool { return c.Healthy() != nil })
		if interrupted {
			return context.Canceled
		}
		return nil
	}
}

// interruptRepeatedly sends a message in each round, and stops a new replica while its handler runs.
func (s *service) interruptRepeatedly(rounds int, config ladder.ConsumerConfig) {
	s.t.Helper()
	for round := range rounds {
		running := make(chan *ladder.Consumer, 1)
		s.answers(func() error { return untilStopping(<-running, true)() })
		c, stop := s.start("stopped", config)
		running <- c
		s.send(1)
		s.awaitCalls(round + 1)
		require.NoError(s.t, stop())
	}
	s.answers(nil)
}

// Keeping the order counts a delivery. A consumer gives the order up before that loses a message.
func TestStopsOfASingleActiveConsumerStayWithinTheDeliveryLimit(t *testing.T) {
	t.Parallel()
	if !version.NackSkipsDeliveryLimit(brokertest.For(t).Broker.Version()) {
		t.Skip("before RabbitMQ 4.3, each requeue counts")
	}
	for passive, limit := range map[bool]int64{false: 4, true: 1} {
		s := newService(t, brokertest.VHost(t), amqp.Table{"x-queue-type": "quorum", singleActive: true, "x-delivery-limit": limit})
		s.interruptRepeatedly(6, ladder.ConsumerConfig{Concurrency: 1, Passive: passive})
		s.start("last", ladder.ConsumerConfig{})
		s.awaitAll()
	}
}

// TestLearningCreatesNothing declares queues as a consumer does that learns their arguments.
func TestLearningCreatesNothing(t *testing.T) {
	t.Parallel()
	url := brokertest.VHost(t)
	for _, kind := range []string{"classic", "quorum"} {
		arguments := amqp.Table{"x-queue-type": kind, "x-max-age": true}
		_, err := fixture.OpenChannel(t, url).QueueDeclare(kind, true, false, false, false, arguments)
		require.Error(t, err)
		ch := fixture.OpenChannel(t, url)
		_, err = ch.QueueDeclare(kind, true, false, false, false, amqp.Table{"x-queue-type": kind})
		require.NoError(t, err, "it was created")
		_, err = ch.QueueDeclare(kind, true, false, false, false, arguments)
		require.NoError(t, err)
	}
}

// TestQueueWithALongUnicodeName has a queue whose arguments RabbitMQ 4.3.6 cannot tell: it closes the
// connection instead.
func TestQueueWithALongUnicodeName(t *testing.T) {
	t.Parallel()
	l, url, queue := fixture.Small(t), brokertest.VHost(t), strings.Repeat("ü", 20)
	_, err := fixture.OpenChannel(t, url).QueueDeclare(queue, true, false, false, false, amqp.Table{
		"x-expires": int64(3_600_000), "x-dead-letter-exchange": "", "x-dead-letter-routing-key": strings.Repeat("k", 70),
	})
	require.NoError(t, err)
	fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: queue}, func(context.Context, *ladder.Delivery) error { return nil })
}
