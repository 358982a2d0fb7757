package operating_test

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
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

func TestScanSeesEachMessageOnce(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	const all = 2000
	s.fail(all)
	for range 3 { // each follows the last at once
		seen := map[string]bool{}
		scan, err := s.operator.ScanFailed(fixture.Unhurried(t), boundQueue, func(d *ladder.Delivery) bool {
			seen[d.MessageId] = true
			assert.Error(t, d.Ack(false))
			return true
		})
		require.NoError(t, err)
		assert.Equal(t, all, scan.Read)
		assert.Zero(t, scan.Unread)
		assert.Len(t, seen, all)
	}
	scan, err := s.operator.ScanFailed(fixture.Unhurried(t), boundQueue, func(*ladder.Delivery) bool { return false })
	require.NoError(t, err)
	assert.Equal(t, [2]int{1, all - 1}, [2]int{scan.Read, scan.Unread})
}

func TestScanNoticesAnotherReader(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	s.park(3, "nowhere")
	s.waitForDepth(s.ladder.ParkingQueue(), 3)
	all := func(ops.Parked) bool { return true }
	var inner ops.Scan
	outer, err := s.operator.ScanParked(testwait.Context(t), func(ops.Parked) bool {
		var err error
		inner, err = s.operator.ScanParked(testwait.Context(t), all, ops.First(3))
		assert.NoError(t, err)
		return false
	})
	require.NoError(t, err)
	assert.Equal(t, ops.Scan{Read: 1, Unread: 2}, outer)
	assert.Equal(t, ops.Scan{Read: 2, Shared: true}, inner)
}

func TestAShortQueueIsListedFromAfarBesideItsOnlyConsumer(t *testing.T) {
	t.Parallel()
	for name, isExclusive := range map[string]bool{"exclusive": true, "single active": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSmallSite(t)
			failed := ladder.FailedQueue("mailer")
			s.durableQueue(failed, amqp.Table{"x-queue-type": "classic", "x-single-active-consumer": !isExclusive})
			s.put(failed, 15, func(i int) amqp.Publishing { return failedIn("mailer", i) })
			distance := brokertest.NewDistance(50 * time.Millisecond)
			defer distance.Close()
			farURL, err := distance.URL(t.Context(), s.url)
			require.NoError(t, err)
			far := s.newOperator(func(c *ops.Config) { c.Connection = fixture.Patient(farURL) })

			s.do(func(ch *amqp.Channel) error {
				require.NoError(t, ch.Qos(1, 0, false))
				deliveries, err := ch.Consume(failed, "", false, isExclusive, false, false, nil)
				require.NoError(t, err)
				<-deliveries
				listed, err := far.ListFailed(fixture.Unhurried(t), "mailer", 20)
				assert.Len(t, listed, 14)
				return err
			})
			// The list takes 32 round trips. It would take 71 if it started a consumer, which waits in
			// vain behind the active one, and starts again for each message.
			assert.Less(t, distance.RoundTrips(), 60)
		})
	}
}

func TestDropWaitsForAnotherReader(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	s.fail(600)
	take := func() *amqp.Channel {
		ch := fixture.ChannelOn(t, s.conn)
		_, found, err := ch.Get(failedQueue, false)
		require.NoError(t, err)
		require.True(t, found)
		return ch
	}
	drop := func(destination string, meanwhile func()) ops.Result {
		once := sync.OnceFunc(meanwhile)
		result, err := s.operator.DropFailed(fixture.Unhurried(t), boundQueue, "test", func(d *ladder.Delivery) bool {
			once()
			return d.Destination == destination
		})
		require.NoError(t, err)
		return result
	}
	briefly := func() {
		ch := take()
		time.AfterFunc(300*time.Millisecond, func() { _ = ch.Close() })
	}
	var ch *amqp.Channel
	result := drop("none", func() { ch = take() })
	assert.Equal(t, ops.Result{Kept: 599, Shared: true}, result)
	require.NoError(t, ch.Close())

	briefly()
	assert.Equal(t, ops.Result{Done: 300, Kept: 300}, drop("a", briefly))
}

// A classic queue shows a reader only as a consumer. Without one, a colleague would miss the messages
// that the reader keeps, and not know it.
func TestAReaderThatKeepsMessagesAlwaysHasAConsumer(t *testing.T) {
	t.Parallel()
	for name, read := range map[string]func(context.Context, *ops.Operator, func()) error{
		"scan": func(ctx context.Context, o *ops.Operator, onMessage func()) error {
			_, err := o.ScanFailed(ctx, boundQueue, func(*ladder.Delivery) bool {
				onMessage()
				return true
			})
			return err
		},
		"drop of a third": func(ctx context.Context, o *ops.Operator, onMessage func()) error {
			n := 0
			_, err := o.DropFailed(ctx, boundQueue, "test", func(*ladder.Delivery) bool {
				onMessage()
				n++
				return n%3 == 0
			})
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const messages = 900
			s := newSmallSite(t)
			s.durableQueue(failedQueue, amqp.Table{"x-queue-type": "classic"})
			s.put(failedQueue, messages, func(i int) amqp.Publishing { return failedIn(boundQueue, i) })
			ch := fixture.ChannelOn(t, s.conn)
			seenWithConsumer := 0
			require.NoError(t, read(fixture.Unhurried(t), s.operator, func() {
				state, err := ch.QueueDeclarePassive(failedQueue, true, false, false, false, nil)
				require.NoError(t, err)
				if state.Consumers > 0 {
					seenWithConsumer++
				}
			}))
			assert.Equal(t, messages, seenWithConsumer)
		})
	}
}

func TestDropNoticesLostAcknowledgements(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	s.fail(1)
	proxy, through := brokertest.Proxied(t, s.url)
	o := s.newOperator(withoutAPI, func(c *ops.Config) { c.Connection = fixture.Patient(through) })
	_, err := o.DropFailed(fixture.Unhurried(t), boundQueue, "test", func(*ladder.Delivery) bool {
		proxy.StallBoth()
		time.AfterFunc(200*time.Millisecond, proxy.Cut)
		return true
	})
	require.ErrorIs(t, err, ladder.ErrNotConnected)
	s.waitForDepth(failedQueue, 1)
}

func TestUntilEndsAReplay(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	s.fail(1000)
	found := false
	result, err := s.operator.ReplayFailed(fixture.Unhurried(t), boundQueue, func(d *ladder.Delivery) bool {
		found = found || d.MessageId == "50"
		return d.MessageId == "50"
	}, ops.Until(func() bool { return found }))
	require.NoError(t, err)
	assert.Equal(t, 1, result.Done)
	assert.Less(t, result.Kept, 200)
	s.waitForDepth(failedQueue, 999)
}

func TestCorrectFailed(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	s.fail(6)
	ofB := func(d *ladder.Delivery) bool { return d.Destination == "b" }
	_, err := s.operator.CorrectFailed(testwait.Context(t), boundQueue, nil, nil)
	require.ErrorIs(t, err, ladder.ErrInvalidConfig)

	result, err := s.operator.CorrectFailed(testwait.Context(t), boundQueue, ofB, make([]byte, 17<<20))
	require.NoError(t, err)
	require.Len(t, result.Errors, 1)
	require.ErrorIs(t, result.Errors[0], ladder.ErrMessageTooLarge)
	s.waitForDepth(failedQueue, 6)

	result, err = s.operator.CorrectFailed(testwait.Context(t), boundQueue, ofB, []byte("corrected"))
	require.NoError(t, err)
	assert.Equal(t, 1, result.Done)
	s.waitForDepth(failedQueue, 5)
	s.waitForDepth(boundQueue, 1)
	s.do(func(ch *amqp.Channel) error {
		raw, _, err := ch.Get(boundQueue, true)
		d := s.ladder.ParseDelivery(raw)
		assert.Equal(t, "1 b b 1 corrected", fmt.Sprintf("%s %s %s %d %s", d.MessageId, d.Type, d.Destination, d.Attempt, d.Body))
		assert.Equal(t, amqp.Table{"id": "1"}, d.Headers["own"])
		return err
	})
}

// BenchmarkScan shows that a scan's time grows no faster than its queue.
func BenchmarkScan(b *testing.B) {
	for _, n := range []int{10_000, 100_000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			s := newSite(b, brokertest.For(b).Broker, fixture.Slow())
			for range n / 10_000 {
				s.fail(10_000)
			}
			for b.Loop() {
				scan, err := s.operator.ScanFailed(b.Context(), boundQueue, func(*ladder.Delivery) bool { return true })
				require.NoError(b, err)
				require.Equal(b, n, scan.Read)
			}
			b.ReportMetric(float64(n*b.N)/b.Elapsed().Seconds(), "messages/s")
		})
	}
}
