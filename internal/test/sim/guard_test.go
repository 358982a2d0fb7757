package sim_test

import (
	"context"
	"slices"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/ops"
)

// This file tests the guards of auto-delete exchanges; see package route.

// checkGuarded fails any test in which a deletion could break the source of a new binding.
func (ch *channel) checkGuarded(source string, added binding) {
	b := ch.broker
	isAtRisk := b.version == newVersion && b.exchanges[source].autoDelete
	if slices.Contains(b.cutGuards, added) {
		b.history.failf("%v uses a guard again that an operator could take for a left one", ch)
	}
	if isAtRisk && added.destination != source && b.countGuards(source) == 0 {
		b.history.failf("%v bound %s to the auto-delete exchange %s without a guard", ch, added.destination, source)
	}
}

func (b *broker) countGuards(exchange string) (n int) {
	for _, bound := range b.exchanges[exchange].bindings {
		if bound.destination == exchange {
			n++
		}
	}
	return n
}

// withGuardedSite runs a test for both kinds of auto-delete exchange, on a broker that needs guards.
func withGuardedSite(t *testing.T, test func(s workSite, exchange string)) {
	t.Helper()
	shortLived := amqp.Table{"x-expires": time.Hour.Milliseconds(), "x-queue-type": "classic"}
	for _, c := range []struct {
		arguments amqp.Table
		exchange  func(entry.Names) string
	}{
		{nil, entry.Names.Splitter},
		{shortLived, entry.Names.Presence},
	} {
		withWorkSite(t, ladder.Config{}, func(s workSite) {
			s.broker.update(func() { s.broker.version = newVersion })
			s.config.QueueArguments = c.arguments
			test(s, c.exchange(entry.Of(s.ladder.String(), workQueue)))
			assert.Empty(s.t, s.history.failureText())
		})
	}
}

func (s workSite) guardsOf(exchange string) (n int) {
	s.broker.update(func() {
		if s.broker.exchanges[exchange] != nil {
			n = s.broker.countGuards(exchange)
		}
	})
	return n
}

func TestConsumerRemovesItsGuard(t *testing.T) {
	t.Parallel()
	withGuardedSite(t, func(s workSite, exchange string) {
		s.run(untilInterrupted)
		assert.Zero(s.t, s.guardsOf(exchange))
		time.Sleep(renewalLimit)
		assert.Zero(s.t, s.guardsOf(exchange), "after a renewal")
	})
}

func TestGuardIsRemovedAfterARefusal(t *testing.T) {
	t.Parallel()
	withGuardedSite(t, func(s workSite, exchange string) {
		s.run(untilInterrupted)
		key, err := s.ladder.BindingKey("secret")
		require.NoError(s.t, err)
		s.broker.update(func() { s.broker.refusedKey = key })
		o, err := ops.New(ops.Config{Ladder: s.ladder, Connection: s.config.Connection})
		require.NoError(s.t, err)
		defer o.Close()
		require.ErrorIs(s.t, o.Bind(s.t.Context(), workQueue, "secret", "news"), ladder.ErrAccessRefused)
		assert.Zero(s.t, s.guardsOf(exchange))
		assert.NotEmpty(s.t, s.firstQueues("news", time.Second))
	})
}

func TestConsumerThatStopsAfterARefusalRemovesItsGuard(t *testing.T) {
	t.Parallel()
	withGuardedSite(t, func(s workSite, exchange string) {
		key, err := s.ladder.BindingKey(workQueue)
		require.NoError(s.t, err)
		s.broker.update(func() {
			s.broker.refusedKey = key
			s.broker.roundTrip = roundTrip
		})
		c, err := ladder.NewConsumer(s.ladder, s.config)
		require.NoError(s.t, err)
		ctx, cancel := context.WithTimeout(s.t.Context(), stallLimit)
		defer cancel()
		go func() {
			for s.guardsOf(exchange) == 0 && ctx.Err() == nil {
				time.Sleep(time.Millisecond)
			}
			cancel()
		}()
		require.ErrorIs(s.t, c.Run(ctx, untilInterrupted), context.Canceled)
		assert.Zero(s.t, s.guardsOf(exchange))
	})
}

func TestConsumerRemovesTheGuardOfItsCutConnection(t *testing.T) {
	t.Parallel()
	withGuardedSite(t, func(s workSite, exchange string) {
		const cuts = 3
		s.broker.update(func() { s.broker.cutAfterGuard = cuts })
		s.run(untilInterrupted)
		s.broker.update(func() { assert.Zero(s.t, s.broker.cutAfterGuard) })
		assert.Zero(s.t, s.guardsOf(exchange))
	})
}

// A program that is killed during a renewal would leave its guard.
func TestRenewalGuardsOnlyAMissingExchange(t *testing.T) {
	t.Parallel()
	withGuardedSite(t, func(s workSite, exchange string) {
		s.run(untilInterrupted)
		delayed := s.firstQueues(workQueue, time.Second)
		undelayed := s.firstQueues(workQueue, 0)
		s.broker.update(func() { s.broker.cutAfterGuard = 1 })
		time.Sleep(2 * renewalLimit)
		s.broker.update(func() {
			assert.Equal(s.t, 1, s.broker.cutAfterGuard, "no guard was made")
			s.broker.cutAfterGuard = 0
			delete(s.broker.exchanges, exchange)
			delivery := s.broker.exchanges[s.ladder.DeliveryExchange()]
			delivery.bindings = slices.DeleteFunc(delivery.bindings, func(b binding) bool { return b.destination == exchange })
		})
		require.Equal(s.t, []string{s.ladder.ParkingQueue()}, s.firstQueues(workQueue, time.Second))
		time.Sleep(renewalLimit)
		assert.Equal(s.t, delayed, s.firstQueues(workQueue, time.Second))
		assert.Equal(s.t, undelayed, s.firstQueues(workQueue, 0))
	})
}
