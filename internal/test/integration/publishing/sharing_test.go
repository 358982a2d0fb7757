package publishing_test

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net"
	neturl "net/url"
	"sync"
	"sync/atomic"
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

// TestSharedConnection has 50 consumers and a publisher on two connections. All of them retry, and
// the connections close after the last one stops.
func TestSharedConnection(t *testing.T) {
	t.Parallel()
	consumers := make([]*ladder.Consumer, 50)
	l, direct := fixture.FaultLadder(t), brokertest.VHost(t)
	proxy, through := brokertest.Proxied(t, direct)
	var o fixture.Handled
	shared := brokertest.Steered(&ladder.Connection{URLs: []string{through}, Observer: &o})
	for i := range consumers {
		var err error
		consumers[i], err = ladder.NewConsumer(l, ladder.ConsumerConfig{
			Connection: shared, Queue: fmt.Sprint("work-", i), Destinations: []string{"all"}, Retry: ladder.FixedSteps{20 * time.Millisecond},
			QueueArguments: map[string]any{"x-queue-type": "classic"},
		})
		require.NoError(t, err)
	}
	stop := fixture.StartAtOnce(t, func(_ context.Context, d *ladder.Delivery) error {
		if d.Attempt == 1 {
			return fixture.ErrTest
		}
		return nil
	}, consumers...)
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: shared})
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "all", 10*time.Millisecond, amqp.Publishing{}))
	outcomes := map[ladder.Outcome]int{}
	for _, e := range o.WaitFor(t, 2*len(consumers)) {
		outcomes[e.Outcome]++
	}
	assert.Equal(t, map[ladder.Outcome]int{ladder.OutcomeRetried: len(consumers), ladder.OutcomeHandled: len(consumers)}, outcomes)
	assert.Equal(t, 2, proxy.Connections())

	require.NoError(t, stop())
	require.Eventually(t, func() bool { return proxy.Connections() == 1 }, testwait.Limit, time.Millisecond, "the publisher's stays")
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "all", 0, amqp.Publishing{}))
	require.NoError(t, p.Close(testwait.Context(t)))
	require.Eventually(t, func() bool { return proxy.Connections() == 0 }, testwait.Limit, time.Millisecond)
	again := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: shared})
	require.NoError(t, again.PublishDelayed(testwait.Context(t), "all", 0, amqp.Publishing{}))
	require.ErrorIs(t, p.Ping(testwait.Context(t)), ladder.ErrClosed)
}

// TestLostChannel deletes the queue of one consumer. The consumer declares it again, and its
// neighbour on the same connection is not affected.
//
// RabbitMQ 4.3 can close a connection that binds a queue during its deletion. So a proxy holds what
// the consumer sends until then.
func TestLostChannel(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	l, url := fixture.Small(t), brokertest.VHost(t)
	proxy, through := brokertest.Proxied(t, url)
	o := &fixture.Outcomes{}
	shared := brokertest.Steered(&ladder.Connection{URLs: []string{through}, Observer: o})
	ends := make(chan error, 1)
	begun := make(chan struct{})
	release := make(chan struct{})
	fixture.Start(t, l, ladder.ConsumerConfig{Connection: shared, Queue: "neighbour", Destinations: []string{"neighbour"}}, func(ctx context.Context, _ *ladder.Delivery) error {
		close(begun)
		select {
		case <-ctx.Done():
			ends <- context.Cause(ctx)
		case <-release:
			ends <- nil
		}
		return nil
	})
	got := make(chan string, 10)
	fixture.Start(t, l, ladder.ConsumerConfig{Connection: shared, Queue: "work", Destinations: []string{"work"}}, func(_ context.Context, d *ladder.Delivery) error {
		got <- string(d.Body)
		return nil
	})
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: shared})
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "neighbour", 0, amqp.Publishing{}))
	fixture.Receive(t, begun)
	ch := fixture.OpenChannel(t, url)
	proxy.Stall(brokertest.Upstream)
	_, err := ch.QueueDelete("work", false, false, false)
	require.NoError(t, err)
	proxy.Pass()
	require.Eventually(t, func() bool {
		require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{Body: []byte("back")}))
		select {
		case <-got:
			return true
		case <-time.After(200 * time.Millisecond):
			return false
		}
	}, testwait.Limit, time.Millisecond)
	close(release)
	require.NoError(t, fixture.Receive(t, ends))
	_, events := o.Seen()
	assert.Equal(t, []string{"up", "up", "up"}, events, "the cancelled consumer borrows a third connection, and none is lost")
}

// garbling puts a proxy in front of a broker, and returns its URL. The proxy claims a huge size for
// each frame from the broker that has this payload.
func garbling(t *testing.T, target, payload string) string {
	t.Helper()
	u, err := neturl.Parse(target)
	require.NoError(t, err)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	var serving sync.WaitGroup
	t.Cleanup(func() {
		assert.NoError(t, listener.Close())
		serving.Wait()
	})
	broker := u.Host
	serving.Go(func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			serving.Go(func() { brokertest.Forward(&garbler{Conn: client, payload: payload}, broker) })
		}
	})
	u.Host = listener.Addr().String()
	return u.String()
}

type garbler struct {
	net.Conn
	payload string
	pending []byte
}

func (g *garbler) Write(b []byte) (int, error) {
	for g.pending = append(g.pending, b...); len(g.pending) >= 7; {
		end := 8 + int(binary.BigEndian.Uint32(g.pending[3:]))
		if len(g.pending) < end {
			break
		}
		if string(g.pending[7:end-1]) == g.payload {
			g.pending[3] = 1
		}
		if _, err := g.Conn.Write(g.pending[:end]); err != nil {
			return 0, err
		}
		g.pending = g.pending[end:]
	}
	return len(b), nil
}

// TestPoisonEndsTheSharedConnectionOnce garbles each delivery of a message in the queue of one
// consumer. That ends the consumer's connection repeatedly, but interrupts its neighbour only once.
// Unreadable headers end no connection.
func TestPoisonEndsTheSharedConnectionOnce(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	o := &fixture.Outcomes{}
	shared := brokertest.Steered(&ladder.Connection{URLs: []string{garbling(t, url, "poison")}, Observer: o})
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	begun := make(chan context.Context, 1000)
	fixture.Start(t, l, ladder.ConsumerConfig{Connection: shared, Queue: "neighbour", Destinations: []string{"neighbour"}}, func(ctx context.Context, _ *ladder.Delivery) error {
		begun <- ctx
		<-ctx.Done()
		return ctx.Err()
	})
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "neighbour", 0, amqp.Publishing{}))
	fixture.Receive(t, begun)
	fixture.Start(t, l, ladder.ConsumerConfig{Connection: shared, Queue: "work"}, func(context.Context, *ladder.Delivery) error { return nil })
	losses := func() (n int) {
		_, events := o.Seen()
		for _, e := range events {
			if e == "lost" {
				n++
			}
		}
		return n
	}

	deep := amqp.Table{}
	for range 40 {
		deep = amqp.Table{"deeper": deep}
	}
	require.NoError(t, fixture.OpenChannel(t, url).Publish("", "work", true, false, amqp.Publishing{Headers: deep}))
	fixture.WaitForCount(t, url, "work.failed", 1)
	require.Zero(t, losses())

	require.NoError(t, fixture.OpenChannel(t, url).Publish("", "work", true, false, amqp.Publishing{Body: []byte("poison")}))
	again := fixture.Receive(t, begun)
	before := losses()
	require.Eventually(t, func() bool { return losses() >= before+2 }, testwait.Limit, time.Millisecond)
	assert.NoError(t, again.Err(), "the neighbour was interrupted again")
}

// TestClosingAChannelHarmsNoNeighbour has handlers that return just when their consumer gives up
// and closes its channel. RabbitMQ closes the whole connection over a later acknowledgement.
func TestClosingAChannelHarmsNoNeighbour(t *testing.T) {
	t.Parallel()
	const messages, timeout = 100, 50 * time.Millisecond
	l, url := fixture.Small(t), brokertest.VHost(t)
	o := &fixture.Outcomes{}
	shared := brokertest.Steered(&ladder.Connection{URLs: []string{url}, Observer: o})
	fixture.Start(t, l, ladder.ConsumerConfig{Connection: shared, Queue: "neighbour"}, func(context.Context, *ladder.Delivery) error { return nil })
	ch := fixture.OpenChannel(t, url)
	// A quorum queue counts interruptions, so the consumer would soon run one suspect at a time.
	_, err := ch.QueueDeclare("work", true, false, false, false, amqp.Table{"x-queue-type": "classic"})
	require.NoError(t, err)
	for range 20 {
		var begun atomic.Int64
		stop := fixture.Start(t, l, ladder.ConsumerConfig{Connection: shared, Queue: "work", Concurrency: messages, ShutdownTimeout: timeout},
			func(ctx context.Context, _ *ladder.Delivery) error {
				begun.Add(1)
				<-ctx.Done() // at four fifths of the timeout
				time.Sleep(timeout/5 + rand.N(time.Millisecond))
				return nil
			})
		for range messages {
			require.NoError(t, ch.Publish("", "work", true, false, amqp.Publishing{}))
		}
		require.Eventually(t, func() bool { return begun.Load() >= messages }, testwait.Limit, time.Millisecond)
		_ = stop() // in time or not
	}
	_, events := o.Seen()
	assert.Equal(t, []string{"up", "up"}, events)
}
