package publishing_test

import (
	"context"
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

// TestFaultCluster stops, under load, a node that leads a third of the queues, and later cuts
// another node off from its peers. A quarter of the messages are delayed to a user's exchange.
func TestFaultCluster(t *testing.T) {
	t.Parallel()
	nodes := brokertest.Cluster(t, 3)
	urls, vhost := make([]string, len(nodes)), nodes[2].LastingVHost(t)
	for i, node := range nodes {
		urls[i] = node.URL(vhost)
	}
	fixture.LogQueuesOnFailure(t, nodes[2])
	l := fixture.FaultLadder(t)
	require.NoError(t, l.Declare(testwait.Context(t), fixture.OpenChannel(t, urls[0])))

	var c tally
	stop := fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.Impatient(nil, urls[2:]...), Queue: "work", Destinations: []string{"work"}, Concurrency: 1, Prefetch: 1000}, c.count)
	o := newLoad()
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Impatient(o, urls...), Timeout: 2 * testwait.Limit})
	ch := fixture.OpenChannel(t, urls[2])
	require.NoError(t, ch.ExchangeDeclare("events", "topic", true, false, false, false, nil))
	require.NoError(t, ch.QueueBind("work", "*", "events", false, nil))
	events := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Impatient(o, urls...), Timeout: 2 * testwait.Limit, Exchange: "events"})

	under := func(what string, fault func()) {
		t.Helper()
		loading, end := context.WithCancel(context.WithoutCancel(t.Context()))
		loaded := make(chan struct{})
		go func() {
			defer close(loaded)
			// Three nodes on one machine, each message in four queues on average: a higher load
			// would take too long.
			for rate := time.NewTicker(200 * time.Millisecond); loading.Err() == nil; <-rate.C {
				o.run(context.WithoutCancel(loading), p, 48, 48, l.Horizon())
				o.run(context.WithoutCancel(loading), events, 16, 16, l.Horizon())
			}
		}()
		before := o.progress()
		require.Eventually(t, func() bool { return o.progress() > before+500 }, 2*testwait.Limit, 10*time.Millisecond, "before: %s", what)
		fault()
		end()
		<-loaded
	}
	flows := func(what string) {
		t.Helper()
		before := o.progress()
		require.Eventually(t, func() bool { return o.progress() > before+500 }, 2*testwait.Limit, 10*time.Millisecond, what)
	}
	under("a node is killed", func() {
		require.NoError(t, nodes[0].Kill(testwait.Context(t)))
		flows("while the node is down")
		require.NoError(t, nodes[0].Start(t.Context()))
		flows("after its return")
	})
	under("a node is cut off", func() {
		require.NoError(t, nodes[1].Disconnect(testwait.Context(t)))
		flows("while the node is cut off")
		require.NoError(t, nodes[1].WaitForNodes(testwait.Context(t), 1))
		require.NoError(t, nodes[2].WaitForNodes(testwait.Context(t), 2))
		flows("when both sides have noticed")
		require.NoError(t, nodes[1].Reconnect(testwait.Context(t)))
		flows("after its return")
	})
	fixture.ClosePublisher(t, p)
	fixture.ClosePublisher(t, events)
	for range 5 {
		if held := o.wait(&c, testwait.Limit); len(held) == 0 || !fixture.Release(t, nodes...) {
			break
		}
	}
	o.check(t, &c)
	assert.Empty(t, o.failed)
	require.NoError(t, stop())
}

// TestFaultLongClusterSharesLeaders declares a ladder of the default shape and counts the queues
// that each node leads. Measured on 3.10.8, in every run: 9, 9 and 8 of 26. The test allows more,
// because a busy machine can make a queue elect another leader.
func TestFaultLongClusterSharesLeaders(t *testing.T) {
	t.Parallel()
	nodes := brokertest.Cluster(t, 3)
	l := fixture.MustLadder(t, ladder.Config{})
	fixture.Declaring(t, nodes[0].AMQPURL(), func(ch *amqp.Channel) error { return l.Declare(testwait.Context(t), ch) })
	list, err := nodes[0].Ctl(testwait.Context(t), "list_queues", "--silent", "leader")
	require.NoError(t, err)
	leaders := map[string]int{}
	for node := range strings.FieldsSeq(list) {
		leaders[node]++
	}
	t.Log("queues that each node leads:", leaders)
	assert.Len(t, leaders, len(nodes))
	for node, queues := range leaders {
		assert.GreaterOrEqual(t, queues, 4, node)
		assert.LessOrEqual(t, queues, 13, node)
	}
}
