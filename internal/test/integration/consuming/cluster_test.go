package consuming_test

import (
	"context"
	"crypto/rand"
	"fmt"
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

const (
	cutNode, healthyNode, feedingNode = 0, 1, 2

	// cutLength covers a poll for a pause, and the minute after which the broker closes a connection
	// whose write has found no majority.
	cutLength = 90 * time.Second
	// maxStandstill is the promised time after which a consumer gets messages from another node.
	maxStandstill = time.Minute
	// maxStay is the promised 15 seconds on a newly dialed node, with a margin for a busy machine.
	maxStay = 20 * time.Second
	// maxDetour also includes the setup on the next node. It is less than the default SetupTimeout.
	maxDetour = 29 * time.Second
)

// TestFaultLongNodeLosesItsPeers cuts one node of three off from the others, while clients still
// reach it. The library's timeouts and net_ticktime have their defaults, so all cases share one
// long cut.
func TestFaultLongNodeLosesItsPeers(t *testing.T) {
	t.Parallel()
	nodes := brokertest.Cluster(t, 3)
	khepri, err := nodes[0].UsesKhepri(testwait.Context(t))
	require.NoError(t, err)
	if !khepri {
		t.Skip("leaving a node without its peers is promised only for Khepri")
	}
	require.NoError(t, nodes[0].UseDefaultTickTime(testwait.Context(t)))
	p := &partition{ladder: fixture.FaultLadder(t)}
	vhost := nodes[feedingNode].LastingVHost(t)
	for _, node := range nodes {
		p.urls = append(p.urls, node.URL(vhost))
	}

	cases := map[string]func(*testing.T){"passive consumer of a classic queue stays": p.classicConsumer(t)}
	for kind, passive := range map[string]bool{"normal": false, "passive": true} {
		for name, on := range map[string]placement{
			"all":                   {publishing: cutNode, consuming: cutNode, leader: cutNode},
			"both connections":      {publishing: cutNode, consuming: cutNode, leader: healthyNode},
			"consuming connection":  {publishing: healthyNode, consuming: cutNode, leader: healthyNode},
			"publishing connection": {publishing: cutNode, consuming: healthyNode, leader: healthyNode},
			"leader":                {publishing: healthyNode, consuming: healthyNode, leader: cutNode},
		} {
			cases[kind+" consumer with "+name+" on the node"] = p.connectedConsumer(t, passive, on)
		}
		cases[kind+" consumer dials the node"] = p.dialingConsumer(t, passive)
		cases[kind+" publisher dials the node"] = p.dialingPublisher(t, passive)
	}
	stopFeeding := p.feed(t)
	bystander := fixture.OpenConnection(t, p.urls[cutNode])

	require.NoError(t, nodes[cutNode].Disconnect(testwait.Context(t)))
	p.began = time.Now()
	require.True(t, testwait.Poll(testwait.Limit, func() bool { return acceptsWrite(t, p.urls[feedingNode]) }), "the majority elects no leader")
	t.Log("the majority accepts writes after", time.Since(p.began))
	require.False(t, bystander.IsClosed(), "the cut must not disconnect clients")
	// With t.Parallel, the limit of -parallel would make cases wait for each other.
	var running sync.WaitGroup
	for name, check := range cases {
		running.Go(func() { t.Run(name, check) })
	}
	running.Wait()
	require.NoError(t, nodes[cutNode].Reconnect(testwait.Context(t)))
	stopFeeding()

	assert.EventuallyWithT(t, func(t *assert.CollectT) {
		for _, q := range p.queues {
			assert.Empty(t, q.missing(), brokertest.LostOrEarly+"%s lacks confirmed messages", q.name)
		}
	}, 2*testwait.Limit, 100*time.Millisecond)
}

// acceptsWrite reports whether a node changes its metadata within two seconds. It does not wait
// longer, because a write that went to the cut leader hangs even after the election.
func acceptsWrite(t *testing.T, url string) bool {
	t.Helper()
	conn, err := amqp.Dial(url)
	require.NoError(t, err)
	abort := func() { _ = conn.CloseDeadline(time.Now()) }
	defer abort()
	defer time.AfterFunc(2*time.Second, abort).Stop()
	ch, err := conn.Channel()
	return err == nil && ch.ExchangeDeclare(rand.Text(), "fanout", true, false, false, false, nil) == nil
}

// A partition is what the cases share. The method for a case starts a program before the cut, and
// returns the check that runs during the cut.
type partition struct {
	ladder *ladder.Ladder
	urls   []string
	queues []*trackedQueue // the quorum queues
	began  time.Time
}

// A placement has the nodes of a program's two connections, and of its queue's leader.
type placement struct{ publishing, consuming, leader int }

func (p *partition) connectedConsumer(t *testing.T, passive bool, on placement) func(*testing.T) {
	t.Helper()
	q := p.quorumQueue(t, on.leader)
	d := p.consume(t, q, passive, on)
	return func(t *testing.T) {
		t.Helper()
		defer d.explain(t, p.began)
		time.Sleep(time.Until(p.began.Add(cutLength))) // a standstill can also begin late in the cut
		standstill := q.longestStandstill(p.began)
		t.Log("the longest standstill took", standstill)
		assert.Less(t, standstill, maxStandstill, "the consumer got no messages for too long")
	}
}

// classicConsumer stays idle during the cut, because deliveries would show that its node works.
func (p *partition) classicConsumer(t *testing.T) func(*testing.T) {
	t.Helper()
	q := p.declare(t, "classic", "classic", cutNode)
	d := p.consume(t, q, true, placement{publishing: cutNode, consuming: cutNode})
	consuming := d.dialed()[1]
	ch := fixture.OpenChannel(t, p.urls[cutNode])
	return func(t *testing.T) {
		t.Helper()
		defer d.explain(t, p.began)
		time.Sleep(time.Until(p.began.Add(cutLength)))
		require.True(t, consuming.isOpen(), "the consumer has left its queue's node")
		_, message := q.add(0)
		require.NoError(t, ch.PublishWithContext(t.Context(), "", q.name, false, false, message))
		q.awaitMessage(t, p.began)
	}
}

func (p *partition) dialingConsumer(t *testing.T, passive bool) func(*testing.T) {
	t.Helper()
	q := p.quorumQueue(t, healthyNode)
	d := p.consume(t, q, passive, placement{publishing: healthyNode, consuming: healthyNode})
	return p.redial(d, func(t *testing.T) {
		t.Helper()
		q.awaitMessage(t, time.Now())
	})
}

func (p *partition) dialingPublisher(t *testing.T, passive bool) func(*testing.T) {
	t.Helper()
	q := p.quorumQueue(t, healthyNode)
	p.consume(t, q, true, placement{publishing: feedingNode, consuming: feedingNode})
	d := newNodeDialer(p.urls)
	d.steer(healthyNode)
	publisher := fixture.NewPublisher(t, p.ladder, ladder.PublisherConfig{Connection: d.connection, Passive: passive})
	return p.redial(d, func(t *testing.T) {
		t.Helper()
		require.NoError(t, q.publish(t.Context(), publisher, 0))
	})
}

// redial returns a check that makes all connections of a program dial the cut node. work returns
// when the program has published or handled a new message.
func (p *partition) redial(d *nodeDialer, work func(*testing.T)) func(*testing.T) {
	return func(t *testing.T) {
		t.Helper()
		defer d.explain(t, p.began)
		work(t)
		for range d.open() {
			d.steer(cutNode)
		}
		visits := d.reconnect(t, d.open())
		dialed := time.Now()
		work(t)
		t.Log("the detour took", time.Since(dialed))
		assert.Less(t, time.Since(dialed), maxDetour, "the program stood still for too long")
		// A consumer need not move its publishing connection while that is unused.
		shortest := visits[0].lifetime()
		for _, s := range visits {
			t.Logf("a connection spent %v on the node, still open: %t", s.lifetime(), s.isOpen())
			shortest = min(shortest, s.lifetime())
		}
		assert.Less(t, shortest, maxStay, "the program stayed on the cut node for too long")

		// A program that avoids only its latest node would pass each round with a chance of a half.
		before := len(d.dialed())
		for range 6 {
			d.reconnect(t, withoutNode(d.open(), cutNode))
			for _, s := range d.dialed()[before:] {
				require.NotEqual(t, cutNode, s.node, "the program did not try the cut node last")
			}
		}
		work(t)
	}
}

func (p *partition) quorumQueue(t *testing.T, leader int) *trackedQueue {
	t.Helper()
	q := p.declare(t, fmt.Sprint("quorum", len(p.queues)), "quorum", leader)
	p.queues = append(p.queues, q)
	return q
}

// declare declares a queue on a node, and all else that a passive consumer needs.
func (p *partition) declare(t *testing.T, name, queueType string, node int) *trackedQueue {
	t.Helper()
	q := &trackedQueue{name: name, arguments: map[string]any{"x-queue-type": queueType, "x-queue-leader-locator": "client-local"}}
	stop := fixture.Start(t, p.ladder, q.config(fixture.ConnectionTo(p.urls[node]), false), q.handler(t))
	require.NoError(t, stop())
	return q
}

// consume starts a program that knows all nodes. Its publisher connects first, so that each of the
// two connections reaches the intended node.
func (p *partition) consume(t *testing.T, q *trackedQueue, passive bool, on placement) *nodeDialer {
	t.Helper()
	d := newNodeDialer(p.urls)
	d.steer(on.publishing, on.consuming)
	fixture.NewPublisher(t, p.ladder, ladder.PublisherConfig{Connection: d.connection, Passive: passive})
	fixture.Start(t, p.ladder, q.config(d.connection, passive), q.handler(t))
	require.Len(t, d.dialed(), 2)
	return d
}

// feed sends each quorum queue two messages a second from a healthy node, and returns when they
// arrive. One of the two has no delay, so that a level without a leader causes no standstill.
func (p *partition) feed(t *testing.T) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var sending sync.WaitGroup
	for _, delay := range []time.Duration{0, 1500 * time.Millisecond} {
		publisher := fixture.NewPublisher(t, p.ladder, ladder.PublisherConfig{Connection: fixture.ConnectionTo(p.urls[feedingNode]), Passive: true})
		for _, q := range p.queues {
			sending.Go(func() {
				for tick := time.Tick(time.Second); ctx.Err() == nil; <-tick {
					_ = q.publish(ctx, publisher, delay) // only confirmed messages must arrive
				}
			})
		}
	}
	stop = func() { cancel(); sending.Wait() }
	t.Cleanup(stop)
	for _, q := range p.queues {
		q.awaitMessage(t, time.Time{})
	}
	return stop
}
