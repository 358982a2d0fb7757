package sim_test

import (
	"context"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// This file tests publishers that are created before their exchange.

const moment = 100 * time.Millisecond

// earlyPublisher returns a publisher that has just found the exchange "events" missing.
func (s service) earlyPublisher() *ladder.Publisher {
	p, err := ladder.NewPublisher(s.ladder, ladder.PublisherConfig{Connection: s.connection, Exchange: "events"})
	require.NoError(s.t, err)
	s.t.Cleanup(func() { assert.NoError(s.t, p.Close(context.Background())) })
	time.Sleep(moment)
	require.ErrorIs(s.t, p.Healthy(), ladder.ErrTopologyMissing)
	return p
}

func TestExchangeIsDeclaredAfterItsPublisher(t *testing.T) {
	t.Parallel()
	for name, before := range map[string]func(service, *ladder.Publisher){
		"at once": func(service, *ladder.Publisher) {},
		"after health checks": func(s service, p *ladder.Publisher) {
			for range 105 {
				require.Error(s.t, p.Healthy())
				time.Sleep(moment)
			}
		},
		"after a failed publish": func(s service, p *ladder.Publisher) {
			require.ErrorIs(s.t, p.Publish(s.t.Context(), "key", anyMessage), ladder.ErrTopologyMissing)
			time.Sleep(moment)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withWorkingCluster(t, oldVersion, func(s service, _ *logText) {
				p := s.earlyPublisher()
				before(s, p)
				s.broker.update(func() { s.broker.exchanges["events"] = &exchange{kind: amqp.ExchangeFanout} })
				assert.NoError(s.t, p.Ping(s.t.Context()))
			})
		})
	}
}

func TestMissingExchangeIsNotLookedUpForEachPublish(t *testing.T) {
	t.Parallel()
	withWorkingCluster(t, oldVersion, func(s service, log *logText) {
		p := s.earlyPublisher()
		for range 1000 {
			require.ErrorIs(s.t, p.Publish(s.t.Context(), "key", anyMessage), ladder.ErrTopologyMissing)
			time.Sleep(10 * time.Millisecond)
		}
		assert.InDelta(s.t, 12, log.count("declaring failed"), 2, "once a second, and for the first calls")
	})
}
