package consuming_test

import (
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/internal/version"
)

// TestFaultLongQueueThatIsDownDelaysNobody stops the node of a classic queue, which also has one of
// the two members of a quorum queue. A third queue has the same destination.
func TestFaultLongQueueThatIsDownDelaysNobody(t *testing.T) {
	t.Parallel()
	nodes := brokertest.Cluster(t, 3)
	healthy, stopped := nodes[0], nodes[2]
	fixture.LogQueuesOnFailure(t, healthy)
	l, url := fixture.Small(t), healthy.AMQPURL()
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})
	consume := func(url, queue string, arguments map[string]any, got *fixture.Arrivals) (stop func() error) {
		config := ladder.ConsumerConfig{Connection: fixture.Patient(url), Queue: queue, Destinations: []string{"work"}, QueueArguments: arguments}
		return fixture.Start(t, l, config, recordIn(got))
	}
	down := map[string]map[string]any{
		"classic":       {"x-queue-type": "classic"},
		"single-active": {"x-queue-type": "classic", singleActive: true},
		"quorum":        {"x-queue-type": "quorum", "x-queue-leader-locator": "client-local", "x-quorum-initial-group-size": int64(2)},
	}
	for queue, arguments := range down {
		require.NoError(t, consume(stopped.AMQPURL(), queue, arguments, new(fixture.Arrivals))())
	}
	var others fixture.Arrivals
	consume(url, secondQueue, localQuorumQueue, &others)

	require.NoError(t, stopped.Stop(testwait.Context(t)))
	traffic := fixture.StartTraffic(t, p, "work", 10*time.Millisecond, 10*time.Millisecond, 310*time.Millisecond)
	awaitMore(t, traffic, 500) // a level stops after 32 unconfirmed messages
	traffic.Stop()
	assert.Zero(t, awaitTraffic(t, traffic, &others), "duplicates")
	var latest time.Duration
	for _, a := range others.List() {
		latest = max(latest, a.At.Sub(a.NotBefore))
	}
	t.Logf("the second queue got %d messages, at most %v late", others.Different(), latest)

	require.NoError(t, stopped.Start(t.Context()))
	var parked int
	for queue, arguments := range down {
		// RabbitMQ 3.10 removes the bindings of a classic queue until its node returns.
		if arguments["x-queue-type"] == "classic" && version.Before(healthy.Version(), 3, 11, 0) {
			parked += others.Different()
			continue
		}
		var got fixture.Arrivals
		consume(url, queue, arguments, &got)
		awaitTraffic(t, traffic, &got)
	}
	fixture.WaitForCount(t, url, l.ParkingQueue(), parked)
}

// With Khepri, the exclusive queues of a killed node stay bound, and refuse all messages.
func TestFaultLongSubscriberOnAKilledNodeFailsNoPublish(t *testing.T) {
	t.Parallel()
	nodes := brokertest.Cluster(t, 3)
	healthy, killed := nodes[0], nodes[2]
	fixture.LogQueuesOnFailure(t, healthy)
	l, url := fixture.Small(t), healthy.AMQPURL()
	var got fixture.Arrivals
	config := ladder.ConsumerConfig{Connection: fixture.Patient(url), Queue: secondQueue, Destinations: []string{"work"}, QueueArguments: localQuorumQueue}
	fixture.Start(t, l, config, recordIn(&got))
	subscribe(t, l, fixture.OpenChannel(t, killed.AMQPURL()), "work")
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})

	require.NoError(t, killed.Kill(testwait.Context(t)))
	// This message arrives when the shared entry queue has a leader again.
	stays := fixture.OpenChannel(t, url)
	queue := subscribe(t, l, stays, "probe")
	require.NoError(t, p.Publish(fixture.Unhurried(t), "probe", amqp.Publishing{}))
	take(t, stays, queue)

	const messages = 10
	for range messages {
		require.NoError(t, p.Publish(testwait.Context(t), "work", amqp.Publishing{}))
	}
	assert.Zero(t, fixture.AllArrived(t, messages, &got), "duplicates")
}
