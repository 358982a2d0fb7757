package integration_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/patience"
)

// TestConsumerHealthy checks Healthy in all phases of a consumer that loses its connection.
func TestConsumerHealthy(t *testing.T) {
	t.Parallel()
	l, direct := small(t), brokertest.VHost(t)
	proxy, through := brokertest.Proxied(t, direct)
	c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: impatient(nil, through), Queue: "work"})
	require.NoError(t, err)
	require.ErrorContains(t, c.Healthy(), "is new")
	stop := startConsumer(t, c, func(context.Context, *ladder.Delivery) error { return nil })
	require.NoError(t, c.Healthy())

	proxy.Refuse()
	proxy.Cut()
	require.Eventually(t, func() bool { return c.Healthy() != nil }, patience.Limit, 5*time.Millisecond)
	require.ErrorIs(t, c.Healthy(), ladder.ErrNotConnected)
	proxy.Pass()
	require.Eventually(t, func() bool { return c.Healthy() == nil }, patience.Limit, 5*time.Millisecond, "both connections are back")
	require.NoError(t, stop())
	require.ErrorContains(t, c.Healthy(), "is stopped")
}

// TestFaultConsumerInAMemoryAlarm has handlers fail while the broker accepts no publishes. It does
// not run in parallel with tests that would notice the alarm.
func TestFaultConsumerInAMemoryAlarm(t *testing.T) {
	const messages = 40
	broker := brokertest.Controlled(t)
	l, url := faultLadder(t), broker.VHost(t)
	var o handled
	config := ladder.ConsumerConfig{
		Connection: brokertest.Steered(&ladder.Connection{URLs: []string{url}, Observer: &o}), Queue: "work", Destinations: []string{"work"}, Concurrency: 4, Retry: ladder.FixedSteps{10 * time.Millisecond},
	}
	fail := func(context.Context, *ladder.Delivery) error { return errTest }
	require.NoError(t, start(t, l, config, fail)()) // it declares the queue
	p := newPublisher(t, l, ladder.PublisherConfig{Connection: connectionTo(url)})
	batch := make([]ladder.Message, messages)
	for i := range batch {
		batch[i] = ladder.Message{Destination: "work"}
	}
	require.NoError(t, p.PublishBatch(patience.Context(t), batch))
	waitForCount(t, url, "work", messages)
	end := memoryAlarm(t, broker)
	c, err := ladder.NewConsumer(l, config)
	require.NoError(t, err)
	stop := startConsumer(t, c, fail)
	require.Eventually(t, func() bool { return c.Healthy() != nil }, patience.Limit, 5*time.Millisecond)
	require.ErrorIs(t, c.Healthy(), ladder.ErrBlocked)
	assert.Less(t, len(o.list()), 8, "nothing is settled that is not stored; what came before the broker noticed is")
	// A consumer that starts during the alarm must consume, because that is what ends such an
	// alarm.
	another, err := ladder.NewConsumer(faultLadder(t), ladder.ConsumerConfig{Connection: config.Connection, Queue: "another"})
	require.NoError(t, err)
	startConsumer(t, another, fail)
	end()
	waitForCount(t, url, "work.failed", messages)
	require.Eventually(t, func() bool { return c.Healthy() == nil }, patience.Limit, 5*time.Millisecond)
	require.NoError(t, stop())
	assert.Zero(t, messageCount(t, url, "work"))
	assert.Equal(t, messages, messageCount(t, url, "work.failed"))
}
