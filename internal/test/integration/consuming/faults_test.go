package consuming_test

import (
	"context"
	"fmt"
	"math/rand/v2"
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

// A fate is what the handler does with a message, depending on its number.
type fate struct {
	attempts int  // until the message is done
	after    bool // one RetryAfter comes first
	fails    bool // it ends in the failed queue
	result   func(attempt int) error
}

const faultyAttempts = 4

func fateOf(number int) fate {
	switch number % 8 {
	case 3:
		return fate{attempts: 3, result: func(attempt int) error { return failUntil(attempt, 3) }}
	case 4:
		return fate{attempts: 2, result: func(attempt int) error {
			if attempt == 1 {
				panic("a handler's panic")
			}
			return nil
		}}
	case 5:
		return fate{attempts: 1, fails: true, result: func(int) error { return ladder.Permanent(fixture.ErrTest) }}
	case 6:
		return fate{attempts: 1, after: true, result: func(int) error { return nil }}
	case 7:
		return fate{attempts: faultyAttempts, fails: true, result: func(int) error { return fixture.ErrTest }}
	}
	return fate{attempts: 1, result: func(int) error { return nil }}
}

func failUntil(attempt, good int) error {
	if attempt < good {
		return fixture.ErrTest
	}
	return nil
}

// books record what the handlers did, and what ended up in the failed queue.
type books struct {
	ladder.NopObserver
	mu       sync.Mutex
	calls    map[int]int
	handled  map[int]int
	failed   map[int]int
	later    map[int]bool // had its RetryAfter
	outcomes map[ladder.Outcome]int
	lost     int // sessions
	early    int

	others bystander // publisher, and consumer of the failed queue
}

func newBooks() *books {
	return &books{calls: map[int]int{}, handled: map[int]int{}, failed: map[int]int{}, later: map[int]bool{}, outcomes: map[ladder.Outcome]int{}}
}

// A bystander counts the sessions that other connections lose, because their messages can then also
// come twice.
type bystander struct {
	ladder.NopObserver
	lost atomic.Int32
}

func (b *bystander) ConnectionLost(ladder.ConnectionEvent) { b.lost.Add(1) }

func (b *books) ConnectionLost(ladder.ConnectionEvent) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.lost++
}

func (b *books) Handled(_ context.Context, e ladder.HandleEvent) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.outcomes[e.Outcome]++
}

func (b *books) handle(ctx context.Context, d *ladder.Delivery) error {
	n := fixture.NumberOf(d)
	f := fateOf(n)
	b.mu.Lock()
	b.calls[n]++
	if d.Lateness < 0 {
		b.early++
	}
	wait := f.after && !b.later[n]
	b.later[n] = true
	b.mu.Unlock()
	if wait {
		return ladder.RetryAfter(rand.N(50 * time.Millisecond))
	}
	if n%101 == 0 {
		select {
		case <-time.After(rand.N(300 * time.Millisecond)):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	if err := f.result(d.Attempt); err != nil {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.handled[n]++
	return nil
}

// fail is the handler of the failed queue's consumer.
func (b *books) fail(_ context.Context, d *ladder.Delivery) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.failed[fixture.NumberOf(d)]++
	attempts := d.Headers[ladder.HeaderAttempt]
	if want := fateOf(fixture.NumberOf(d)).attempts; attempts != int64(want) {
		return fmt.Errorf("message %s failed after %v attempts, not %d", d.MessageId, attempts, want)
	}
	return nil
}

// over counts the messages that ended as they should, and their duplicates.
func (b *books) over() (ended, duplicates int, wrong []int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for n := range b.calls {
		good, bad := b.handled[n], b.failed[n]
		if fateOf(n).fails {
			good, bad = bad, good
		}
		if bad > 0 {
			wrong = append(wrong, n)
		}
		if good > 0 {
			ended++
			duplicates += good - 1
		}
	}
	return ended, duplicates, wrong
}

// WaitFor waits until all messages are done, as long as there is progress. The broker's dead-letter
// workers retry after some seconds.
func (b *books) waitFor(t *testing.T, messages int) (all bool) {
	t.Helper()
	const most = 4 * testwait.Limit
	began := time.Now()
	best, since := -1, began
	require.Eventually(t, func() bool {
		ended, _, _ := b.over()
		if ended > best {
			best, since = ended, time.Now()
		}
		return ended == messages || time.Since(since) > most
	}, 20*testwait.Limit, 20*time.Millisecond)
	t.Logf("%d of %d messages came to their end; the last after %s", best, messages, since.Sub(began).Round(time.Second))
	return best == messages
}

// run publishes messages of all fates while faults happen, waits until all are done, and returns
// the number of duplicates. If some are still missing, it calls held, which can release messages
// that the broker holds back.
func (b *books) run(t *testing.T, l *ladder.Ladder, direct string, through *ladder.Connection, messages int, ready, faults func(), held func() bool) (duplicates int) {
	t.Helper()
	stop := fixture.Start(t, l, ladder.ConsumerConfig{
		Connection: through, Queue: "work", Destinations: []string{"work"}, Concurrency: 16,
		Retry: ladder.ExponentialBackoff{Initial: 10 * time.Millisecond, Max: 100 * time.Millisecond, MaxAttempts: faultyAttempts},
	}, b.handle)
	stopFailed := fixture.Start(t, l, ladder.ConsumerConfig{
		Connection: brokertest.Steered(&ladder.Connection{URLs: []string{direct}, Observer: &b.others}), Queue: "work.failed", QueueArguments: map[string]any{"x-delivery-limit": int64(2147483647)}, Concurrency: 1,
		Retry: ladder.NoRetry{},
	}, b.fail)
	ready()
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: brokertest.Steered(&ladder.Connection{URLs: []string{direct}, Observer: &b.others}), Timeout: 2 * testwait.Limit})
	done := make(chan struct{})
	go func() {
		defer close(done)
		for first := 0; first < messages; first += 250 {
			batch := make([]ladder.Message, min(250, messages-first))
			for i := range batch {
				batch[i] = ladder.Message{Destination: "work", Delay: rand.N(time.Second), Publishing: amqp.Publishing{MessageId: fmt.Sprint(first + i)}}
			}
			if err := p.PublishBatch(context.WithoutCancel(t.Context()), batch); err != nil {
				t.Error(err)
			}
		}
	}()
	faults()
	<-done
	require.True(t, b.waitFor(t, messages) || held() && b.waitFor(t, messages), brokertest.LostOrEarly+"some messages did not come to their end")
	fixture.WaitForCount(t, direct, "work", 0)
	ended, duplicates, wrong := b.over()
	require.NoError(t, stop())
	require.NoError(t, stopFailed())
	assert.Empty(t, wrong, "messages that came to another end than they should")
	assert.Zero(t, fixture.MessageCount(t, direct, "work.failed.failed"), "messages with the wrong number of attempts")
	assert.Zero(t, fixture.MessageCount(t, direct, l.ParkingQueue()))
	assert.Zero(t, b.early, brokertest.LostOrEarly)
	calls := 0
	for _, n := range b.calls {
		calls += n
	}
	t.Logf("%d messages: %d calls, %v, %d duplicates, %d sessions lost, and %d of others", ended, calls, b.outcomes, duplicates, b.lost, b.others.lost.Load())
	return duplicates
}

// TestConsumerWithoutFaults has handlers that fail in all ways, but no other faults.
func TestConsumerWithoutFaults(t *testing.T) {
	t.Parallel()
	const messages = 2000
	l, url := fixture.FaultLadder(t), brokertest.VHost(t)
	b := newBooks()
	duplicates := b.run(t, l, url, brokertest.Steered(&ladder.Connection{URLs: []string{url}, Observer: b}), messages, func() {}, func() {}, func() bool { return false })
	require.Zero(t, b.lost)
	require.Zero(t, b.others.lost.Load())
	assert.Zero(t, duplicates, "duplicates come from lost sessions alone")
	for n, calls := range b.calls {
		want := fateOf(n).attempts
		if fateOf(n).after {
			want++
		}
		assert.Equal(t, want, calls, "message %d", n)
	}
}

// TestFaultConsumer adds cut connections and a killed broker.
func TestFaultConsumer(t *testing.T) {
	t.Parallel()
	broker := brokertest.Private(t)
	fixture.LogQueuesOnFailure(t, broker)
	const messages = 3200
	l, direct := fixture.FaultLadder(t), broker.URL(broker.LastingVHost(t))
	proxy, through := brokertest.Proxied(t, direct)
	b := newBooks()
	progress := func() int {
		b.mu.Lock()
		defer b.mu.Unlock()
		return len(b.calls)
	}
	duplicates := b.run(t, l, direct, fixture.Impatient(b, through), messages, func() {
		require.NoError(t, broker.SaveQueues(testwait.Context(t)))
	}, func() {
		for cut := 1; cut <= 12; cut++ {
			require.Eventually(t, func() bool { return progress() >= cut*messages/16 }, 2*testwait.Limit, 5*time.Millisecond)
			if cut == 6 {
				require.NoError(t, broker.Kill(testwait.Context(t)))
				require.NoError(t, broker.Start(t.Context()))
				continue
			}
			proxy.Cut()
		}
	}, func() bool { return fixture.Release(t, broker) })
	assert.GreaterOrEqual(t, b.lost, 12)
	// Each lost session leaves at most the prefetched messages unsettled, or sent on but not
	// acknowledged. A killed broker can add more duplicates.
	assert.LessOrEqual(t, duplicates, (b.lost+int(b.others.lost.Load()))*32+32*l.Config().Levels)
}
