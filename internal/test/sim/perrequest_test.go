package sim_test

import (
	"context"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"
	"weak"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// This file tests programs that create a Ladder, a Publisher or a Consumer for each request, on a
// Connection that stays open.

const requestCount = 10

// countAlive returns how many of the values the garbage collector can't free.
func countAlive[T any](pointers []weak.Pointer[T]) (alive int) {
	synctest.Wait()
	runtime.GC()
	for _, p := range pointers {
		if p.Value() != nil {
			alive++
		}
	}
	return alive
}

// publishOnce does what a request does, with a new Ladder and a new Publisher.
func publishOnce(t *testing.T, config ladder.Config, to ladder.PublisherConfig) weak.Pointer[ladder.Ladder] {
	t.Helper()
	l, err := ladder.New(config)
	require.NoError(t, err)
	p, err := ladder.NewPublisher(l, to)
	require.NoError(t, err)
	require.NoError(t, p.PublishDelayed(t.Context(), "mail", time.Minute, anyMessage))
	synctest.Wait()
	require.NoError(t, p.Close(t.Context()))
	return weak.Make(l)
}

func TestLadderOfARequestIsFreed(t *testing.T) {
	t.Parallel()
	withNeighbour(t, func(s workSite) {
		s.broker.update(func() { s.broker.exchanges["events"] = &exchange{kind: amqp.ExchangeFanout} })
		var ladders []weak.Pointer[ladder.Ladder]
		for i := range requestCount {
			config := s.ladder.Config()
			config.Slack = float64(i) / 100
			ladders = append(ladders,
				publishOnce(s.t, config, ladder.PublisherConfig{Connection: s.config.Connection}),
				publishOnce(s.t, config, ladder.PublisherConfig{Connection: s.config.Connection, Passive: true}),
				publishOnce(s.t, config, ladder.PublisherConfig{Connection: s.config.Connection, Exchange: "events"}))
		}
		assert.Zero(s.t, countAlive(ladders))
	})
}

// No publisher lives long enough for its periodic renewal.
func TestPublishersOfRequestsReconnectAnExchange(t *testing.T) {
	t.Parallel()
	withNeighbour(t, func(s workSite) {
		to := ladder.PublisherConfig{Connection: s.config.Connection, Exchange: "events"}
		s.broker.update(func() { s.broker.exchanges["events"] = &exchange{kind: amqp.ExchangeFanout} })
		publishOnce(s.t, s.ladder.Config(), to)
		isConnected := func(disconnect bool) (found bool) {
			s.broker.update(func() {
				for _, e := range s.broker.exchanges {
					others := slices.DeleteFunc(slices.Clone(e.bindings), func(b binding) bool { return b.destination == "events" })
					found = found || len(others) < len(e.bindings)
					if disconnect {
						e.bindings = others
					}
				}
			})
			return found
		}
		for range 2 {
			require.True(s.t, isConnected(true))
			time.Sleep(10 * time.Second)
			publishOnce(s.t, s.ladder.Config(), to)
		}
		require.True(s.t, isConnected(true))
		publishOnce(s.t, s.ladder.Config(), to)
		assert.False(s.t, isConnected(false), "not each request writes to the broker's metadata")
	})
}

// Each setup of a consumer has a queue's name, so the memory of that name shows what is kept.
func TestConsumerOfARequestIsFreed(t *testing.T) {
	t.Parallel()
	for _, arguments := range []amqp.Table{nil, {"x-expires": 60_000}} {
		withNeighbour(t, func(s workSite) {
			s.config.QueueArguments = arguments
			s.config.Retry = ladder.ExponentialBackoff{Initial: time.Second, MaxAttempts: 2}
			var names []weak.Pointer[byte]
			for range requestCount {
				config := s.config
				config.Queue = withOwnMemory(workQueue)
				config.FailedQueue = withOwnMemory(ladder.FailedQueue(workQueue))
				names = append(names, weak.Make(unsafe.StringData(config.Queue)), weak.Make(unsafe.StringData(config.FailedQueue)))
				s.failOneMessage(config)
			}
			assert.LessOrEqual(s.t, countAlive(names), 4, "the names of the last consumer, and maybe the first")
		})
	}
}

// withOwnMemory returns a copy of name that is too large to share an allocation with other values.
func withOwnMemory(name string) string { return strings.Repeat(name, 16)[:len(name)] }

// failOneMessage runs a consumer until it has retried a message, and moved it to the failed queue.
func (s workSite) failOneMessage(config ladder.ConsumerConfig) {
	c, err := ladder.NewConsumer(s.ladder, config)
	require.NoError(s.t, err)
	ctx, cancel := context.WithTimeout(s.t.Context(), 10*time.Second)
	defer cancel()
	go func() {
		<-c.Ready()
		assert.NoError(s.t, s.publisher.Publish(ctx, workQueue, anyMessage))
	}()
	var attempts atomic.Int32
	require.NoError(s.t, c.Run(ctx, func(context.Context, *ladder.Delivery) error {
		attempts.Add(1)
		return errHandler
	}))
	require.EqualValues(s.t, 2, attempts.Load())
}
