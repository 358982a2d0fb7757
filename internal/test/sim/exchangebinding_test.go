package sim_test

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

// This file tests ConsumerConfig.Bindings.

const (
	shop = "shop"
	// pollLimit is the longest time in which a consumer finds an exchange that it waits for.
	pollLimit = 5 * time.Second
)

// withShop runs a test whose consumer has a binding to the exchange shop, which is missing.
func withShop(t *testing.T, kind string, test func(s workSite, log *fixture.LockedBuffer)) {
	t.Helper()
	for _, version := range []string{oldVersion, newVersion} {
		withWorkSite(t, ladder.Config{}, func(s workSite) {
			var log fixture.LockedBuffer
			s.broker.update(func() { s.broker.version = version })
			s.config.Connection.Logger = slog.New(slog.NewTextHandler(&log, nil))
			s.config.Bindings = []ladder.ExchangeBinding{{Exchange: shop, Kind: kind, Key: "order.#"}}
			test(s, &log)
		})
	}
}

// replaceShop declares the exchange anew, without bindings.
func (s workSite) replaceShop() {
	s.broker.update(func() { s.broker.exchanges[shop] = &exchange{kind: "topic"} })
}

func (s workSite) deleteShop() { s.broker.update(func() { delete(s.broker.exchanges, shop) }) }

func (s workSite) getsOrdersAfter(d time.Duration) (gets bool) {
	synctest.Sleep(d)
	s.broker.update(func() { gets = len(s.broker.route(shop, "order.paid")) > 0 })
	return gets
}

func isReady(c *ladder.Consumer) bool {
	select {
	case <-c.Ready():
		return true
	default:
		return false
	}
}

func TestConsumerWaitsForAnExchangeAndHandlesItsQueue(t *testing.T) {
	t.Parallel()
	withShop(t, "", func(s workSite, log *fixture.LockedBuffer) {
		c, err := ladder.NewConsumer(s.ladder, s.config)
		require.NoError(s.t, err)
		ctx, cancel := context.WithCancel(s.t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer cancel()
		running.Go(func() {
			assert.NoError(s.t, c.Run(ctx, func(context.Context, *ladder.Delivery) error { return nil }))
		})
		assert.False(s.t, s.getsOrdersAfter(time.Hour))
		assert.False(s.t, isReady(c))
		require.ErrorIs(s.t, c.Healthy(), ladder.ErrTopologyMissing)
		require.ErrorContains(s.t, c.Healthy(), "exchange shop; waiting for it")
		assert.NotContains(s.t, c.Healthy().Error(), "ladder declare")
		assert.Equal(s.t, 1, strings.Count(log.String(), "exchange=shop"), log)
		s.send(1)
		time.Sleep(time.Second)
		ready, unacked := s.count()
		assert.Zero(s.t, ready+unacked)

		s.replaceShop()
		assert.True(s.t, s.getsOrdersAfter(pollLimit))
		assert.True(s.t, isReady(c))
		assert.NoError(s.t, c.Healthy())
	})
}

func TestConsumerNoticesADeletedExchange(t *testing.T) {
	t.Parallel()
	withShop(t, "", func(s workSite, _ *fixture.LockedBuffer) {
		s.replaceShop()
		c, _ := s.run(untilInterrupted)
		time.Sleep(renewalLimit)
		s.deleteShop()
		synctest.Sleep(noticeLimit)
		require.ErrorIs(s.t, c.Healthy(), ladder.ErrTopologyMissing)
		s.replaceShop()
		assert.True(s.t, s.getsOrdersAfter(pollLimit))
		assert.NoError(s.t, c.Healthy())

		s.replaceShop()
		assert.True(s.t, s.getsOrdersAfter(renewalLimit), "after a replacement that no check has seen")
	})
}

func TestConsumerDeclaresADeletedExchangeAgain(t *testing.T) {
	t.Parallel()
	withShop(t, "topic", func(s workSite, log *fixture.LockedBuffer) {
		c, _ := s.run(untilInterrupted)
		assert.True(s.t, s.getsOrdersAfter(0))
		time.Sleep(renewalLimit)
		s.deleteShop()
		assert.True(s.t, s.getsOrdersAfter(noticeLimit))
		assert.Contains(s.t, log.String(), "exchange was deleted with its bindings")
		assert.NoError(s.t, c.Healthy())
	})
}

func TestRefusedRenewalOfABindingStopsNoConsumer(t *testing.T) {
	t.Parallel()
	withShop(t, "topic", func(s workSite, log *fixture.LockedBuffer) {
		c, _ := s.run(untilInterrupted)
		s.broker.update(func() { s.broker.refusedKey = "order.#" })
		s.restartBroker(true)
		require.ErrorIs(s.t, c.Healthy(), ladder.ErrAccessRefused)
		time.Sleep(time.Hour)
		assert.Equal(s.t, 1, strings.Count(log.String(), "cannot bind the queue to an exchange"))
		s.broker.update(func() { s.broker.refusedKey = "" })
		assert.True(s.t, s.getsOrdersAfter(noticeLimit))
		assert.NoError(s.t, c.Healthy())
	})
}

func TestIdleConsumerWritesABindingOnceInARenewal(t *testing.T) {
	t.Parallel()
	const renewals = 30
	withShop(t, "topic", func(s workSite, _ *fixture.LockedBuffer) {
		measure := func() load {
			_, stop := s.run(untilInterrupted)
			defer stop()
			time.Sleep(renewalLimit)
			return s.loadDuring(renewals * renewalLimit)
		}
		with := measure()
		s.config.Bindings = nil
		without := measure()
		const commandsOfABinding = 2
		assert.InDelta(s.t, commandsOfABinding, float64(with.commands-without.commands)/renewals, 1)
		assert.Zero(s.t, with.errors)
	})
}
