package consuming_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// A movedQueue is a kind of queue whose destinations a consumer moves.
type movedQueue struct {
	arguments amqp.Table
	isolated  bool                     // its entry queue is bound to the delivery exchange
	exchange  func(entry.Names) string // the first exchange of its new route
}

// TestFaultLongConsumerIsCutOffDuringItsMove cuts a consumer off after its first frame about its
// queue, the consumer of the next queue after two frames, and so on until one has finished its move.
func TestFaultLongConsumerIsCutOffDuringItsMove(t *testing.T) {
	t.Parallel()
	for name, kind := range map[string]movedQueue{
		"direct":        {arguments: amqp.Table{"x-queue-type": "quorum"}, exchange: entry.Names.Splitter},
		"isolated":      {arguments: amqp.Table{"x-queue-type": "quorum"}, exchange: entry.Names.Splitter, isolated: true},
		"short-lived":   {arguments: amqp.Table{"x-queue-type": "classic", "x-expires": int64(600_000)}, exchange: entry.Names.Presence},
		"single active": {arguments: amqp.Table{"x-queue-type": "classic", singleActive: true}, exchange: entry.Names.Splitter},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			broker := brokertest.For(t).Broker
			l, url := fixture.Small(t), broker.VHost(t)
			ch := fixture.Declare(t, l, url)
			_, err := ch.QueueDeclare(secondQueue, true, false, false, false, nil)
			require.NoError(t, err)
			others := fixture.Collect(t, fixture.OpenChannel(t, url), l, secondQueue)
			p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.Patient(url)})
			var frames, sent, doubled int
			for finished := false; !finished; {
				frames++
				queue := fmt.Sprint("cut-after-", frames)
				kind.declare(t, ch, l, url, queue)
				traffic := fixture.StartTraffic(t, p, queue, 5*time.Millisecond, 0, 10*time.Millisecond)
				config := ladder.ConsumerConfig{Queue: queue, Destinations: []string{queue}, QueueArguments: kind.arguments}
				var got fixture.Arrivals
				want := []string{secondQueue, kind.exchange(entry.Of(l.String(), queue))}
				hasMoved := func() bool { return sameNames(want, boundTo(t, broker, l, url, queue)) }
				cut := startUntilStalled(t, l, url, config, frames, recordIn(&got), hasMoved)
				awaitMore(t, traffic, 6)
				finished = hasMoved()
				cut()
				awaitMore(t, traffic, 10)

				config.Connection = fixture.Patient(url)
				stop := fixture.Start(t, l, config, recordIn(&got))
				awaitRoutes(t, broker, l, url, queue, want...)
				awaitMore(t, traffic, 6)
				traffic.Stop()
				doubled += awaitTraffic(t, traffic, &got)
				sent += len(traffic.Confirmed())
				assert.Zero(t, awaitTraffic(t, traffic, others), "the second queue's duplicates")
				fixture.RequireOnTime(t, got.List())
				require.NoError(t, stop())
			}
			assert.Zero(t, fixture.MessagesIn(t, ch, l.ParkingQueue()))
			t.Logf("%d cuts: %d messages, %d doubled", frames, sent, doubled)
		})
	}
}

// declare declares a queue with the route that it has before the move. Its destination is its name.
func (m movedQueue) declare(t *testing.T, ch *amqp.Channel, l *ladder.Ladder, url, queue string) {
	t.Helper()
	_, err := ch.QueueDeclare(queue, true, false, false, false, m.arguments)
	require.NoError(t, err)
	if !m.isolated {
		bindDirectly(t, ch, l, queue, secondQueue, queue)
		return
	}
	// A consumer without destinations declares the entry queue, and no splitter.
	stop := fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.Patient(url), Queue: queue}, recordIn(new(fixture.Arrivals)))
	require.NoError(t, stop())
	mark := string(entry.Of(l.String(), queue).Isolated())
	require.NoError(t, ch.ExchangeDeclare(mark, "fanout", true, false, true, false, nil))
	require.NoError(t, ch.ExchangeBind(mark, "", mark, false, nil))
	bindDirectly(t, ch, l, queue, secondQueue, l.EntryQueue(queue))
}

// startUntilStalled runs a consumer until it has sent a number of frames, counted from the first
// that names its queue, or until it has moved. cut then cuts the consumer off for good.
func startUntilStalled(t *testing.T, l *ladder.Ladder, url string, config ladder.ConsumerConfig, frames int, handler ladder.Handler, hasMoved func() bool) (cut func()) {
	t.Helper()
	proxy, through := brokertest.Proxied(t, url)
	stalled := proxy.StallAfter(config.Queue, frames)
	config.Connection = fixture.Patient(through)
	config.ShutdownTimeout = 100 * time.Millisecond
	c, err := ladder.NewConsumer(l, config)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = c.Run(ctx, handler) }) // any error is due to the cut
	cut = sync.OnceFunc(func() {
		proxy.Refuse()
		proxy.Cut()
		cancel()
		running.Wait()
	})
	t.Cleanup(cut)
	require.True(t, testwait.Poll(testwait.Limit, func() bool {
		select {
		case <-stalled:
			return true
		default:
			return hasMoved()
		}
	}), "the consumer does not move its destination")
	return cut
}
