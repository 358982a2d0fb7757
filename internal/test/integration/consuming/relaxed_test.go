package consuming_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/version"
)

// A consumer that asks for a classic queue is not told that it has got a quorum queue. It must still
// stay within that queue's delivery limit.
func TestFaultQuorumQueueThatPassesForClassic(t *testing.T) {
	t.Parallel()
	broker := brokertest.WithRelaxedChecks(t)
	t.Cleanup(func() {
		log, err := broker.Log(context.WithoutCancel(t.Context()))
		require.NoError(t, err)
		assert.NotContains(t, log, "queue 'work'", "the broker has refused no call for the queue")
	})

	t.Run("outages", func(t *testing.T) {
		t.Parallel()
		const limit, outages = 3, 8
		s := newService(t, broker.URL(broker.LastingVHost(t)), amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": int64(limit)})
		s.send(30)
		var calls atomic.Int64
		s.answers(func() error {
			time.Sleep(100 * time.Millisecond) // the broker sends all other messages meanwhile
			if n := calls.Add(1); n%2 == 0 && n <= 2*outages {
				return ladder.UnavailableFor(fixture.ErrTest, 500*time.Millisecond)
			}
			return nil
		})
		s.start("a", ladder.ConsumerConfig{QueueArguments: map[string]any{"x-queue-type": "classic"}, Concurrency: 1, Prefetch: 30})
		s.awaitAll()
	})

	t.Run("stops of a single active consumer", func(t *testing.T) {
		t.Parallel()
		if !version.NackSkipsDeliveryLimit(broker.Version()) {
			t.Skip("before RabbitMQ 4.3, each requeue counts")
		}
		const limit = 4
		s := newService(t, broker.URL(broker.LastingVHost(t)), amqp.Table{"x-queue-type": "quorum", singleActive: true, "x-delivery-limit": int64(limit)})
		config := ladder.ConsumerConfig{QueueArguments: map[string]any{"x-queue-type": "classic", singleActive: true}, Concurrency: 1}
		s.interruptRepeatedly(limit+2, config)
		s.start("last", config)
		s.awaitAll()
	})
}
