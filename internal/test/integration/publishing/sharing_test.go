package publishing_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/rig"
	"github.com/rabbitladder/ladder/internal/test/patience"
)

// TestSharedConnection has 50 consumers and a publisher on two connections. All of them retry, and
// the connections close after the last one stops.
func TestSharedConnection(t *testing.T) {
	t.Parallel()
	consumers := make([]*ladder.Consumer, 50)
	l, direct := rig.FaultLadder(t), brokertest.VHost(t)
	proxy, through := brokertest.Proxied(t, direct)
	var o rig.Handled
	shared := brokertest.Steered(&ladder.Connection{URLs: []string{through}, Observer: &o})
	for i := range consumers {
		var err error
		consumers[i], err = ladder.NewConsumer(l, ladder.ConsumerConfig{
			Connection: shared, Queue: fmt.Sprint("work-", i), Destinations: []string{"all"}, Retry: ladder.FixedSteps{20 * time.Millisecond},
			QueueArguments: map[string]any{"x-queue-type": "classic"},
		})
		require.NoError(t, err)
	}
	stop := rig.StartAtOnce(t, func(_ context.Context, d *ladder.Delivery) error {
		if d.Attempt == 1 {
			return rig.ErrTest
		}
		return nil
	}, consumers...)
	p := rig.NewPublisher(t, l, ladder.PublisherConfig{Connection: shared})
	require.NoError(t, p.PublishDelayed(patience.Context(t), "all", 10*time.Millisecond, amqp.Publishing{}))
	outcomes := map[ladder.Outcome]int{}
	for _, e := range o.WaitFor(t, 2*len(consumers)) {
		outcomes[e.Outcome]++
	}
	assert.Equal(t, map[ladder.Outcome]int{ladder.OutcomeRetried: len(consumers), ladder.OutcomeHandled: len(consumers)}, outcomes)
	assert.Equal(t, 2, proxy.Connections())

	require.NoError(t, stop())
	require.Eventually(t, func() bool { return proxy.Connections() == 1 }, patience.Limit, time.Millisecond, "the publisher's stays")
	require.NoError(t, p.PublishDelayed(patience.Context(t), "all", 0, amqp.Publishing{}))
	require.NoError(t, p.Close(patience.Context(t)))
	require.Eventually(t, func() bool { return proxy.Connections() == 0 }, patience.Limit, time.Millisecond)
	again := rig.NewPublisher(t, l, ladder.PublisherConfig{Connection: shared})
	require.NoError(t, again.PublishDelayed(patience.Context(t), "all", 0, amqp.Publishing{}))
	require.ErrorIs(t, p.Ping(patience.Context(t)), ladder.ErrClosed)
}

// TestLostChannel deletes the queue of one consumer. The consumer declares it again, and its
// neighbour on the same connection is not affected.
//
// RabbitMQ 4.3 can close a connection that binds a queue during its deletion. So a proxy holds what
// the consumer sends until then.
func TestLostChannel(t *testing.T) {
	t.Parallel()
	l, url := rig.Small(t), brokertest.VHost(t)
	proxy, through := brokertest.Proxied(t, url)
	o := &rig.Outcomes{}
	shared := brokertest.Steered(&ladder.Connection{URLs: []string{through}, Observer: o})
	ends := make(chan error, 1)
	begun := make(chan struct{})
	release := make(chan struct{})
	rig.Start(t, l, ladder.ConsumerConfig{Connection: shared, Queue: "neighbour", Destinations: []string{"neighbour"}}, func(ctx context.Context, _ *ladder.Delivery) error {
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
	rig.Start(t, l, ladder.ConsumerConfig{Connection: shared, Queue: "work", Destinations: []string{"work"}}, func(_ context.Context, d *ladder.Delivery) error {
		got <- string(d.Body)
		return nil
	})
	p := rig.NewPublisher(t, l, ladder.PublisherConfig{Connection: shared})
	require.NoError(t, p.PublishDelayed(patience.Context(t), "neighbour", 0, amqp.Publishing{}))
	rig.Receive(t, begun)
	ch := rig.OpenChannel(t, url)
	proxy.Stall(brokertest.Upstream)
	_, err := ch.QueueDelete("work", false, false, false)
	require.NoError(t, err)
	proxy.Pass()
	require.Eventually(t, func() bool {
		require.NoError(t, p.PublishDelayed(patience.Context(t), "work", 0, amqp.Publishing{Body: []byte("back")}))
		select {
		case <-got:
			return true
		case <-time.After(200 * time.Millisecond):
			return false
		}
	}, patience.Limit, time.Millisecond)
	close(release)
	require.NoError(t, rig.Receive(t, ends))
	_, events := o.Seen()
	assert.Equal(t, []string{"up", "up"}, events)
}

// TestPoisonEndsTheSharedConnectionOnce puts a message that amqp091-go can't read into the queue of
// one consumer. The message ends that consumer's connection repeatedly, but interrupts its
// neighbour only once.
func TestPoisonEndsTheSharedConnectionOnce(t *testing.T) {
	t.Parallel()
	l, url := rig.Small(t), brokertest.VHost(t)
	o := &rig.Outcomes{}
	shared := brokertest.Steered(&ladder.Connection{URLs: []string{url}, Observer: o})
	p := rig.NewPublisher(t, l, ladder.PublisherConfig{Connection: rig.ConnectionTo(url)})
	begun := make(chan context.Context, 1000)
	rig.Start(t, l, ladder.ConsumerConfig{Connection: shared, Queue: "neighbour", Destinations: []string{"neighbour"}}, func(ctx context.Context, _ *ladder.Delivery) error {
		begun <- ctx
		<-ctx.Done()
		return ctx.Err()
	})
	require.NoError(t, p.PublishDelayed(patience.Context(t), "neighbour", 0, amqp.Publishing{}))
	rig.Receive(t, begun)
	rig.Start(t, l, ladder.ConsumerConfig{Connection: shared, Queue: "work"}, func(context.Context, *ladder.Delivery) error { return nil })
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
	require.NoError(t, rig.OpenChannel(t, url).Publish("", "work", true, false, amqp.Publishing{Headers: deep}))
	again := rig.Receive(t, begun)
	before := losses()
	require.Eventually(t, func() bool { return losses() >= before+2 }, patience.Limit, time.Millisecond)
	assert.NoError(t, again.Err(), "the neighbour was interrupted again")
}

// TestClosingAChannelHarmsNoNeighbour has handlers that return just when their consumer gives up
// and closes its channel. RabbitMQ closes the whole connection over a later acknowledgement.
func TestClosingAChannelHarmsNoNeighbour(t *testing.T) {
	t.Parallel()
	const messages, timeout = 100, 50 * time.Millisecond
	l, url := rig.Small(t), brokertest.VHost(t)
	o := &rig.Outcomes{}
	shared := brokertest.Steered(&ladder.Connection{URLs: []string{url}, Observer: o})
	rig.Start(t, l, ladder.ConsumerConfig{Connection: shared, Queue: "neighbour"}, func(context.Context, *ladder.Delivery) error { return nil })
	ch := rig.OpenChannel(t, url)
	for range 20 {
		var begun atomic.Int64
		stop := rig.Start(t, l, ladder.ConsumerConfig{Connection: shared, Queue: "work", Concurrency: messages, ShutdownTimeout: timeout},
			func(ctx context.Context, _ *ladder.Delivery) error {
				begun.Add(1)
				<-ctx.Done() // at four fifths of the timeout
				time.Sleep(timeout/5 + rand.N(time.Millisecond))
				return nil
			})
		for range messages {
			require.NoError(t, ch.Publish("", "work", true, false, amqp.Publishing{}))
		}
		require.Eventually(t, func() bool { return begun.Load() >= messages }, patience.Limit, time.Millisecond)
		_ = stop() // in time or not
	}
	_, events := o.Seen()
	assert.Equal(t, []string{"up", "up"}, events)
}
