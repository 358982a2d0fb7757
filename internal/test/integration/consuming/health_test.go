package consuming_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// TestConsumerHealthy checks Healthy in all phases of a consumer that loses its connection.
func TestConsumerHealthy(t *testing.T) {
	t.Parallel()
	l, direct := fixture.Small(t), brokertest.VHost(t)
	proxy, through := brokertest.Proxied(t, direct)
	c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: fixture.Impatient(nil, through), Queue: "work"})
	require.NoError(t, err)
	require.ErrorContains(t, c.Healthy(), "is new")
	stop := fixture.StartConsumer(t, c, func(context.Context, *ladder.Delivery) error { return nil })
	require.NoError(t, c.Healthy())

	proxy.Refuse()
	proxy.Cut()
	require.Eventually(t, func() bool { return c.Healthy() != nil }, testwait.Limit, 5*time.Millisecond)
	require.ErrorIs(t, c.Healthy(), ladder.ErrNotConnected)
	proxy.Pass()
	require.Eventually(t, func() bool { return c.Healthy() == nil }, testwait.Limit, 5*time.Millisecond, "both connections are back")
	require.NoError(t, stop())
	require.ErrorContains(t, c.Healthy(), "is stopped")
}

// TestFaultLongConsumerInAMemoryAlarm has handlers fail while the broker accepts no publishes. It
// does not run in parallel with tests that would notice the alarm.
func TestFaultLongConsumerInAMemoryAlarm(t *testing.T) {
	const messages = 40
	broker := brokertest.Controlled(t)
	l, url := fixture.FaultLadder(t), broker.VHost(t)
	var o fixture.Handled
	config := ladder.ConsumerConfig{
		Connection: brokertest.Steered(&ladder.Connection{URLs: []string{url}, Observer: &o}), Queue: "work", Destinations: []string{"work"}, Concurrency: 4, Retry: ladder.FixedSteps{10 * time.Millisecond},
	}
	fail := func(context.Context, *ladder.Delivery) error { return fixture.ErrTest }
	require.NoError(t, fixture.Start(t, l, config, fail)()) // it declares the queue
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	batch := make([]ladder.Message, messages)
	for i := range batch {
		batch[i] = ladder.Message{Destination: "work"}
	}
	require.NoError(t, p.PublishBatch(testwait.Context(t), batch))
	fixture.WaitForCount(t, url, "work", messages)
	end := fixture.MemoryAlarm(t, broker)
	c, err := ladder.NewConsumer(l, config)
	require.NoError(t, err)
	stop := fixture.StartConsumer(t, c, fail)
	require.Eventually(t, func() bool { return c.Healthy() != nil }, testwait.Limit, 5*time.Millisecond)
	require.ErrorIs(t, c.Healthy(), ladder.ErrBlocked)
	assert.Less(t, len(o.List()), 8, "nothing is settled that is not stored; what came before the broker noticed is")
	// A consumer that starts during the alarm must consume, because that is what ends such an
	// alarm.
	another, err := ladder.NewConsumer(fixture.FaultLadder(t), ladder.ConsumerConfig{Connection: config.Connection, Queue: "another"})
	require.NoError(t, err)
	fixture.StartConsumer(t, another, fail)
	end()
	fixture.WaitForCount(t, url, "work.failed", messages)
	require.Eventually(t, func() bool { return c.Healthy() == nil }, testwait.Limit, 5*time.Millisecond)
	require.NoError(t, stop())
	assert.Zero(t, fixture.MessageCount(t, url, "work"))
	assert.Equal(t, messages, fixture.MessageCount(t, url, "work.failed"))
}
