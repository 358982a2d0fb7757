package consuming_test

import (
	"context"
	"errors"
	"sync"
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

var localQuorumQueue = map[string]any{"x-queue-type": "quorum", "x-queue-leader-locator": "client-local"}

// TestFaultLongNodeFreezesWithMnesia freezes the node of a service's publishing connection. Its
// consumers and queues are on another node, so only the hanging writes can stop the service.
func TestFaultLongNodeFreezesWithMnesia(t *testing.T) {
	t.Parallel()
	nodes := brokertest.Cluster(t, 3)
	khepri, err := nodes[0].UsesKhepri(testwait.Context(t))
	require.NoError(t, err)
	if khepri {
		t.Skip("only Mnesia makes writes hang on healthy nodes")
	}
	require.NoError(t, nodes[0].UseDefaultTickTime(testwait.Context(t)))
	// Quorum levels would spread their leaders over all nodes.
	l := fixture.MustLadder(t, ladder.Config{Levels: 8, Unit: 10 * time.Millisecond, QueueType: ladder.Classic})
	vhost := nodes[healthyNode].LastingVHost(t)
	var urls []string
	for _, node := range nodes {
		urls = append(urls, node.URL(vhost))
	}
	d := newNodeDialer(urls)
	d.steer(healthyNode, healthyNode, cutNode)
	publisher := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: d.connection})

	q := &trackedQueue{name: "retried", arguments: localQuorumQueue}
	config := q.config(d.connection, false)
	config.Retry = ladder.FixedSteps{time.Second}
	fixture.Start(t, l, config, func(ctx context.Context, delivery *ladder.Delivery) error {
		if delivery.Attempt == 1 {
			return errors.New("the first attempt fails")
		}
		return q.handler(t)(ctx, delivery)
	})
	job := startLongJob(t, l, d.connection, publisher)
	d.reconnect(t, d.dialed()[:1])
	require.NoError(t, q.publish(t.Context(), publisher, time.Second))
	q.awaitMessage(t, time.Time{})

	bare := fixture.OpenChannel(t, urls[feedingNode])
	require.NoError(t, nodes[cutNode].Pause(testwait.Context(t)))
	defer d.explain(t, time.Now())
	hanging, resume := context.WithTimeout(t.Context(), 5*time.Minute)
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() {
		defer resume()
		parking := l.Parking().Bindings[0]
		assert.NoError(t, bare.QueueBind(parking.Destination, "", parking.Source, false, nil))
	})
	running.Go(func() {
		for tick := time.Tick(250 * time.Millisecond); hanging.Err() == nil; <-tick {
			running.Go(func() { assert.NoError(t, q.publish(context.WithoutCancel(hanging), publisher, 1500*time.Millisecond)) })
		}
	})
	q.awaitMessage(t, time.Now())
	assert.NoError(t, hanging.Err(), "a message and its retry must arrive while a bare client's binding hangs")
	running.Wait()
	assert.NoError(t, job.Err(), "the running job")
	assert.EventuallyWithT(t, func(t *assert.CollectT) {
		assert.Empty(t, q.missing(), brokertest.LostOrEarly+"confirmed messages are missing")
	}, testwait.Limit, 100*time.Millisecond)
}

// startLongJob returns the context of a handler that runs until the test ends. Its consumer renews
// its bindings each second.
func startLongJob(t *testing.T, l *ladder.Ladder, c *ladder.Connection, publisher *ladder.Publisher) context.Context {
	t.Helper()
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: c, Queue: "job", Destinations: []string{"job"}, QueueArguments: localQuorumQueue})
	require.NoError(t, err)
	fixture.Internals.BinderOf(consumer).SetRenewInterval(time.Second)
	started := make(chan context.Context, 1)
	fixture.StartConsumer(t, consumer, func(ctx context.Context, _ *ladder.Delivery) error {
		started <- ctx
		<-t.Context().Done()
		return nil
	})
	require.NoError(t, publisher.Publish(t.Context(), "job", amqp.Publishing{}))
	require.Eventually(t, func() bool { return len(started) > 0 }, testwait.Limit, 10*time.Millisecond)
	return <-started
}
