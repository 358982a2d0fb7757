package consuming_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// TestFaultLongNodeOfAClassicQueueIsKilled has a service that runs already, and one that starts
// during the outage. Each consumes classic queues of the killed node, and a healthy quorum queue
// whose failed queue is on that node too.
func TestFaultLongNodeOfAClassicQueueIsKilled(t *testing.T) {
	t.Parallel()
	const outage = 80 * time.Second // with Khepri, the broker refuses a subscription after about 66 s
	nodes := brokertest.Cluster(t, 3)
	url, l := nodes[0].AMQPURL(), twoLevels(t)
	classic := amqp.Table{"x-queue-type": "classic"}
	onClassicQueues := []ladder.ConsumerConfig{
		{Queue: "own", QueueArguments: classic, Destinations: []string{"own"}},
		{Queue: "foreign"},
		{Queue: "passive", Passive: true},
		{Queue: strings.Repeat("long", 50), Passive: true},
	}
	onThirdNode := fixture.OpenChannel(t, nodes[2].AMQPURL())
	for _, config := range onClassicQueues {
		_, err := onThirdNode.QueueDeclare(config.Queue, true, false, false, false, classic)
		require.NoError(t, err)
	}
	_, err := onThirdNode.QueueDeclare("failed", true, false, false, false, classic)
	require.NoError(t, err)
	ch := fixture.Declare(t, l, url)

	var log fixture.LockedBuffer
	var down []*ladder.Consumer
	handlers := make(chan context.Context, 10)
	block := func(ctx context.Context, _ *ladder.Delivery) error {
		handlers <- ctx
		<-t.Context().Done()
		return nil
	}
	// startService returns the context of a handler that does not return.
	startService := func(healthyQueue string) context.Context {
		connection := brokertest.Steered(&ladder.Connection{URLs: []string{url}, Logger: slog.New(slog.NewTextHandler(&log, nil))})
		healthy, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: connection, Queue: healthyQueue, FailedQueue: "failed"})
		require.NoError(t, err)
		parts := []ladder.Part{healthy.With(block)}
		for _, config := range onClassicQueues {
			config.Connection = connection
			c, err := ladder.NewConsumer(l, config)
			require.NoError(t, err)
			parts = append(parts, c.With(block))
			down = append(down, c)
		}
		ended := make(chan error, 1)
		go func() { ended <- ladder.Run(t.Context(), parts...) }()
		t.Cleanup(func() { assert.NoError(t, <-ended) })
		fixture.Receive(t, healthy.Ready())
		require.NoError(t, ch.Publish("", healthyQueue, false, false, amqp.Publishing{}))
		return fixture.Receive(t, handlers)
	}
	awaitHealthy := func() {
		for _, c := range down {
			require.Eventually(t, func() bool { return c.Healthy() == nil }, testwait.Limit, 10*time.Millisecond)
		}
	}

	early := startService("early")
	awaitHealthy()
	require.NoError(t, nodes[2].Kill(testwait.Context(t)))
	killed := time.Now()
	late := startService("late")
	t.Log("a service has started in", time.Since(killed))
	assert.Less(t, time.Since(killed), maxDetour, "Run has waited for the queues that are down")
	for _, c := range down {
		waitUntilUnhealthy(t, c, "its node may be down")
	}
	time.Sleep(time.Until(killed.Add(outage)))
	for _, c := range down {
		require.ErrorContains(t, c.Healthy(), "its node may be down")
	}
	require.NoError(t, nodes[2].Start(t.Context()))
	awaitHealthy()

	require.NoError(t, context.Cause(early))
	require.NoError(t, context.Cause(late))
	// The consumer of the long name can't ask for its queue's type, so it borrows a connection once.
	assert.Equal(t, 1, strings.Count(log.String(), "uses a separate connection"), log.String())
	assert.Equal(t, 5, strings.Count(log.String(), "ladder: connected"), log.String())
}
