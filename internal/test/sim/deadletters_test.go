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

// This file tests consumers of messages that have arrived with a count past the delivery limit.

// The stops meet each step of the start, from the first call to the first copies.
func TestStopReturnsNoMessageThatIsPastTheLimit(t *testing.T) {
	t.Parallel()
	const roundTrip = 10 * time.Millisecond
	for _, singleActive := range []bool{false, true} {
		for after := roundTrip / 2; after < 50*roundTrip; after += roundTrip {
			withWorkSite(t, ladder.Config{}, func(s workSite) {
				s.broker.update(func() { s.broker.version = newVersion })
				s.config.QueueArguments = amqp.Table{"x-single-active-consumer": singleActive}
				s.sendCounted(60, defaultDeliveryLimit+1)
				s.broker.update(func() { s.broker.roundTrip = roundTrip })

				c, err := ladder.NewConsumer(s.ladder, s.config)
				require.NoError(s.t, err)
				ctx, cancel := context.WithTimeout(s.t.Context(), after)
				defer cancel()
				_ = c.Run(ctx, untilInterrupted) // it fails if the consumer was never ready
				time.Sleep(time.Minute)
				assert.Zero(s.t, s.countRequeued(defaultDeliveryLimit+1), "after %v, single active: %t", after, singleActive)
			})
		}
	}
}
