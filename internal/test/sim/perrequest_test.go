package sim_test

import (
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"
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
