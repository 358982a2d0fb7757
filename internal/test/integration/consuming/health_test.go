package consuming_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/rig"
	"github.com/rabbitladder/ladder/internal/test/patience"
)

// TestConsumerHealthy checks Healthy in all phases of a consumer that loses its connection.
func TestConsumerHealthy(t *testing.T) {
	t.Parallel()
	l, direct := rig.Small(t), brokertest.VHost(t)
	proxy, through := brokertest.Proxied(t, direct)
	c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: rig.Impatient(nil, through), Queue: "work"})
	require.NoError(t, err)
	require.ErrorContains(t, c.Healthy(), "is new")
	stop := rig.StartConsumer(t, c, func(context.Context, *ladder.Delivery) error { return nil })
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
	l, url := rig.FaultLadder(t), broker.VHost(t)
	var o rig.Handled
	config := ladder.ConsumerConfig{
		Connection: brokertest.Steered(&ladder.Connection{URLs: []string{url}, Observer: &o}), Queue: "work", Destinations: []string{"work"}, Concurrency: 4, Retry: ladder.FixedSteps{10 * time.Millisecond},
	}
	fail := func(context.Context, *ladder.Delivery) error { return rig.ErrTest }
	require.NoError(t, rig.Start(t, l, config, fail)()) // it declares the queue
	p := rig.NewPublisher(t, l, ladder.PublisherConfig{Connection: rig.ConnectionTo(url)})
	batch := make([]ladder.Message, messages)
	for i := range batch {
		batch[i] = ladder.Message{Destination: "work"}
	}
	require.NoError(t, p.PublishBatch(patience.Context(t), batch))
	rig.WaitForCount(t, url, "work", messages)
	end := rig.MemoryAlarm(t, broker)
	c, err := ladder.NewConsumer(l, config)
	require.NoError(t, err)
	stop := rig.StartConsumer(t, c, fail)
	require.Eventually(t, func() bool { return c.Healthy() != nil }, patience.Limit, 5*time.Millisecond)
	require.ErrorIs(t, c.Healthy(), ladder.ErrBlocked)
	assert.Less(t, len(o.List()), 8, "nothing is settled that is not stored; what came before the broker noticed is")
	// A consumer that starts during the alarm must consume, because that is what ends such an
	// alarm.
	another, err := ladder.NewConsumer(rig.FaultLadder(t), ladder.ConsumerConfig{Connection: config.Connection, Queue: "another"})
	require.NoError(t, err)
	rig.StartConsumer(t, another, fail)
	end()
	rig.WaitForCount(t, url, "work.failed", messages)
	require.Eventually(t, func() bool { return c.Healthy() == nil }, patience.Limit, 5*time.Millisecond)
	require.NoError(t, stop())
	assert.Zero(t, rig.MessageCount(t, url, "work"))
	assert.Equal(t, messages, rig.MessageCount(t, url, "work.failed"))
}
