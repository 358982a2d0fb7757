package consuming_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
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

func TestConsumerHandlesWhatIsDue(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	l, url := fixture.Small(t), brokertest.VHost(t)
	const messages = 200
	got := make(chan *ladder.Delivery, messages)
	stop := fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "work", Destinations: []string{"a", "b.c"}},
		func(_ context.Context, d *ladder.Delivery) error {
			got <- d
			return nil
		})
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	var batch []ladder.Message
	for i := range messages {
		batch = append(batch, ladder.Message{
			Destination: []string{"a", "b.c"}[i%2], Delay: time.Duration(i) * time.Millisecond, Publishing: amqp.Publishing{Body: fixture.Body(i)},
		})
	}
	require.NoError(t, p.PublishBatch(testwait.Context(t), batch))
	seen := map[string]bool{}
	for range messages {
		select {
		case d := <-got:
			seen[string(d.Body)] = true
			assert.GreaterOrEqual(t, d.Lateness, time.Duration(0), brokertest.LostOrEarly)
			assert.Contains(t, []string{"a", "b.c"}, d.Destination)
			assert.NotContains(t, d.Headers, "x-death")
		case <-time.After(testwait.Limit):
			require.Fail(t, "lost", brokertest.LostOrEarly)
		}
	}
	assert.Len(t, seen, messages)
	require.NoError(t, stop())
	assert.Zero(t, fixture.MessageCount(t, url, "work"))
}

func TestConsumerPutsBackWhatFails(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	l, url := fixture.Small(t), brokertest.VHost(t)
	const failures = 30 // more than RabbitMQ 4's default delivery limit
	var calls atomic.Int64
	done := make(chan struct{})
	stop := fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "work", Destinations: []string{"work"}, Retry: ladder.ExponentialBackoff{Initial: time.Millisecond, Max: 20 * time.Millisecond, MaxAttempts: -1}},
		func(context.Context, *ladder.Delivery) error {
			switch n := calls.Add(1); {
			case n > failures:
				close(done)
				return nil
			case n%2 == 0:
				panic("a handler's panic")
			}
			return errors.New("a handler's error")
		})
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{}))
	select {
	case <-done:
	case <-time.After(testwait.Limit):
		require.Fail(t, "lost", brokertest.LostOrEarly+"after %d calls", calls.Load())
	}
	require.NoError(t, stop())
	assert.Equal(t, int64(failures+1), calls.Load())
	assert.Zero(t, fixture.MessageCount(t, url, "work"))
}

func TestConsumerSettlesItself(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	errs := make(chan error, 3)
	stop := fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "work", Destinations: []string{"work"}},
		func(_ context.Context, d *ladder.Delivery) error {
			errs <- d.Ack(true)
			errs <- d.Nack(true, false)
			errs <- d.Reject(false)
			return nil
		})
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{}))
	for _, want := range []error{nil, ladder.ErrSettledByRun, nil} {
		require.ErrorIs(t, fixture.Receive(t, errs), want)
	}
	require.NoError(t, stop())
	assert.Zero(t, fixture.MessageCount(t, url, "work"))
	assert.Zero(t, fixture.MessageCount(t, url, "work.failed"))
}

func TestConsumerConcurrency(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	l, url := fixture.Small(t), brokertest.VHost(t)
	const concurrency = 4
	var working, most atomic.Int64
	full := make(chan struct{})
	var once sync.Once
	var handled atomic.Int64
	fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "work", Destinations: []string{"work"}, Concurrency: concurrency, Prefetch: 100},
		func(ctx context.Context, _ *ladder.Delivery) error {
			if n := working.Add(1); n > most.Load() {
				most.Store(n)
			}
			if working.Load() == concurrency {
				once.Do(func() { close(full) })
			}
			select { // the first ones wait for each other
			case <-full:
			case <-ctx.Done():
			}
			working.Add(-1)
			handled.Add(1)
			return nil
		})
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	require.NoError(t, p.PublishBatch(testwait.Context(t), fixture.Make20(t)))
	require.Eventually(t, func() bool { return handled.Load() == 20 }, testwait.Limit, 10*time.Millisecond)
	assert.LessOrEqual(t, most.Load(), int64(concurrency))
}

func TestConsumerDrainsOnShutdown(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	l, url := fixture.Small(t), brokertest.VHost(t)
	begun, release := make(chan struct{}, 20), make(chan struct{})
	var handled atomic.Int64
	stop := fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "work", Destinations: []string{"work"}, Concurrency: 3, Prefetch: 10},
		func(ctx context.Context, _ *ladder.Delivery) error {
			begun <- struct{}{}
			<-release
			assert.NoError(t, ctx.Err(), "a handler may go on after the end of Run's context")
			handled.Add(1)
			return nil
		})
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	require.NoError(t, p.PublishBatch(testwait.Context(t), fixture.Make20(t)))
	for range 3 {
		fixture.Receive(t, begun)
	}
	result := make(chan error, 1)
	go func() { result <- stop() }()
	// The others are requeued while three handlers are still running.
	fixture.WaitForCount(t, url, "work", 17)
	select {
	case err := <-result:
		require.Fail(t, "Run did not wait for its handlers", "%v", err)
	default:
	}
	close(release)
	require.NoError(t, fixture.Receive(t, result))
	assert.Equal(t, int64(3), handled.Load())
	fixture.WaitForCount(t, url, "work", 17)
}

// TestConsumerStopsAfterItsAcknowledgements has many handlers return at the same time during the
// shutdown. RabbitMQ holds back most of their acknowledgements for a moment, and would forget them
// if the consumer closed its channel at once.
func TestConsumerStopsAfterItsAcknowledgements(t *testing.T) {
	t.Parallel()
	const messages = 1000
	l, url := fixture.Small(t), brokertest.VHost(t)
	release := make(chan struct{})
	var begun atomic.Int64
	stop := fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "work", Destinations: []string{"work"}, Concurrency: messages, Prefetch: messages},
		func(context.Context, *ladder.Delivery) error {
			begun.Add(1)
			<-release
			return nil
		})
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	require.NoError(t, p.PublishBatch(testwait.Context(t), slices.Repeat([]ladder.Message{{Destination: "work"}}, messages)))
	require.Eventually(t, func() bool { return begun.Load() == messages }, testwait.Limit, 5*time.Millisecond)
	time.AfterFunc(200*time.Millisecond, func() { close(release) }) // probably after the cancel
	require.NoError(t, stop())
	for range 5 { // unacknowledged messages return to the queue after a moment
		assert.Zero(t, fixture.MessageCount(t, url, "work"))
		time.Sleep(50 * time.Millisecond)
	}
}

// TestConsumerLosesItsConnection cuts the connection while a handler is running.
func TestConsumerLosesItsConnection(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	l, direct := fixture.Small(t), brokertest.VHost(t)
	proxy, through := brokertest.Proxied(t, direct)
	type call struct {
		body string
		ctx  context.Context
	}
	calls, release := make(chan call, 10), make(chan struct{})
	stop := fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.Impatient(nil, through), Queue: "work", Destinations: []string{"work"}, Concurrency: 2, Prefetch: 2},
		func(ctx context.Context, d *ladder.Delivery) error {
			calls <- call{string(d.Body), ctx}
			<-release
			return nil
		})
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(direct)})
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{Body: []byte("first")}))
	first := fixture.Receive(t, calls)
	proxy.Cut()
	<-first.ctx.Done() // that the session was lost
	again := fixture.Receive(t, calls)
	assert.Equal(t, "first", again.body, "the broker gives it to someone else")
	require.NoError(t, again.ctx.Err())
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{Body: []byte("second")}))
	// The late acknowledgement of the first call must not count for the second message.
	close(release)
	assert.Equal(t, "second", fixture.Receive(t, calls).body)
	fixture.WaitForCount(t, direct, "work", 0)
	require.NoError(t, stop())
	assert.Zero(t, fixture.MessageCount(t, direct, "work"))
}

// TestConsumerWaitsForHandlersOfALostSession ends Run's context when there is no connection.
func TestConsumerWaitsForHandlersOfALostSession(t *testing.T) {
	t.Parallel()
	for name, timeout := range map[string]time.Duration{"in time": testwait.Limit, "too late": 200 * time.Millisecond} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, direct := fixture.Small(t), brokertest.VHost(t)
			proxy, through := brokertest.Proxied(t, direct)
			begun, release, ended := make(chan struct{}, 1), make(chan struct{}), make(chan struct{})
			stop := fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.Impatient(nil, through), Queue: "work", Destinations: []string{"work"}, ShutdownTimeout: timeout},
				func(context.Context, *ladder.Delivery) error {
					begun <- struct{}{}
					<-release
					close(ended)
					return nil
				})
			p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(direct)})
			require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{}))
			fixture.Receive(t, begun)
			proxy.Refuse()
			proxy.Cut()
			result := make(chan error, 1)
			go func() { result <- stop() }()
			if timeout < testwait.Limit {
				require.ErrorIs(t, fixture.Receive(t, result), ladder.ErrShutdownTimeout)
				close(release)
				return
			}
			select {
			case err := <-result:
				require.Fail(t, "Run did not wait", "%v", err)
			case <-time.After(300 * time.Millisecond): // nothing may happen meanwhile
			}
			close(release)
			require.NoError(t, fixture.Receive(t, result))
			select {
			case <-ended:
			default:
				require.Fail(t, "Run did not wait for the handler's end")
			}
		})
	}
}

// TestConsumerShutdownTimeout has a handler that returns when its context ends, and one that does
// not.
func TestConsumerShutdownTimeout(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	for name, obeys := range map[string]bool{"obeys": true, "goes on": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, url := fixture.Small(t), brokertest.VHost(t)
			begun, ended, release := make(chan struct{}), make(chan error, 1), make(chan struct{})
			defer close(release)
			var o fixture.Handled
			stop := fixture.Start(t, l, ladder.ConsumerConfig{
				Connection: brokertest.Steered(&ladder.Connection{URLs: []string{url}, Observer: &o}), Queue: "work", Destinations: []string{"work"}, ShutdownTimeout: time.Second,
			}, func(ctx context.Context, _ *ladder.Delivery) error {
				close(begun)
				<-ctx.Done()
				ended <- context.Cause(ctx)
				if !obeys {
					<-release
				}
				return ctx.Err()
			})
			p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
			require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{}))
			fixture.Receive(t, begun)
			if obeys {
				require.NoError(t, stop())
				assert.Equal(t, ladder.OutcomeRequeued, o.List()[0].Outcome)
			} else {
				require.ErrorIs(t, stop(), ladder.ErrShutdownTimeout)
			}
			require.ErrorIs(t, fixture.Receive(t, ended), ladder.ErrShutdownTimeout)
			fixture.WaitForCount(t, url, "work", 1)
			assert.Equal(t, 1, attemptInQueue(t, l, url), "an attempt that was interrupted is not counted")
		})
	}
}

// Go ends a context before its children. A lateChildren stretches that gap to a second.
type lateChildren struct{ context.Context }

func (lateChildren) Value(any) any { return nil }

func (c lateChildren) AfterFunc(f func()) func() bool {
	return context.AfterFunc(c.Context, func() { time.AfterFunc(time.Second, f) })
}

// TestConsumerHandlerWithTheProgramsContext has a handler that uses Run's context, as if a signal
// had ended it.
func TestConsumerHandlerWithTheProgramsContext(t *testing.T) {
	t.Parallel()
	asPart := func(c *ladder.Consumer, ctx context.Context, h ladder.Handler) error {
		return ladder.Run(ctx, c.With(h))
	}
	for name, way := range map[string]struct {
		run func(*ladder.Consumer, context.Context, ladder.Handler) error
		key func(*ladder.Delivery) string
	}{
		"Consumer.Run": {run: (*ladder.Consumer).Run},
		"with a key":   {run: (*ladder.Consumer).Run, key: func(*ladder.Delivery) string { return "ann" }},
		"ladder.Run":   {run: asPart},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, url := fixture.Small(t), brokertest.VHost(t)
			c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "work", Destinations: []string{"work"}, Key: way.key})
			require.NoError(t, err)
			ctx, cancel := context.WithCancel(t.Context())
			var calls atomic.Int64
			ended := make(chan error, 1)
			go func() {
				ended <- way.run(c, lateChildren{ctx}, func(context.Context, *ladder.Delivery) error { //nolint:contextcheck // it inherits from ctx
					calls.Add(1)
					cancel()
					return fmt.Errorf("a query: %w", ctx.Err())
				})
			}()
			fixture.Receive(t, c.Ready())
			p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
			require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{}))
			require.NoError(t, fixture.Receive(t, ended))
			fixture.WaitForCount(t, url, "work", 1)
			assert.EqualValues(t, 1, calls.Load(), "no handler starts during the shutdown")
			assert.Equal(t, 1, attemptInQueue(t, l, url), "an attempt that the shutdown has ended is not counted")
		})
	}
}

// attemptInQueue returns the attempt of the message in the queue work.
func attemptInQueue(t *testing.T, l *ladder.Ladder, url string) int {
	t.Helper()
	d, found, err := fixture.OpenChannel(t, url).Get("work", true)
	require.NoError(t, err)
	require.True(t, found)
	return l.ParseDelivery(d).Attempt
}

func TestConsumerRunErrors(t *testing.T) {
	t.Parallel()
	env := brokertest.For(t)
	l := fixture.Small(t)
	nothing := func(context.Context, *ladder.Delivery) error { return nil }

	t.Run("twice", func(t *testing.T) {
		t.Parallel()
		url := brokertest.VHost(t)
		c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "work"})
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		require.ErrorIs(t, c.Run(ctx, nothing), ladder.ErrNotConnected)
		require.ErrorIs(t, c.Run(t.Context(), nothing), ladder.ErrRunTwice)
	})
	t.Run("wrong password", func(t *testing.T) {
		t.Parallel()
		c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(env.Broker.UserURL("nobody", "topsecret", env.VHost)), Queue: "work"})
		require.NoError(t, err)
		err = c.Run(t.Context(), nothing)
		require.ErrorIs(t, err, ladder.ErrAccessRefused)
		assert.NotContains(t, err.Error(), "topsecret")
	})
	t.Run("passive without a queue", func(t *testing.T) {
		t.Parallel()
		c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(brokertest.VHost(t)), Queue: "none", Passive: true})
		require.NoError(t, err)
		require.ErrorIs(t, c.Run(t.Context(), nothing), ladder.ErrTopologyMissing)
	})
}

// TestConsumerDeclaresAgain deletes the queue of a running consumer. The broker cancels the
// consumer, which must not stop silently.
func TestConsumerDeclaresAgain(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	l, url := fixture.Small(t), brokertest.VHost(t)
	got := make(chan string, 10)
	rabbit, log := fixture.ConnectionTo(url), new(fixture.LockedBuffer)
	rabbit.Logger = slog.New(slog.NewTextHandler(log, nil))
	fixture.Start(t, l, ladder.ConsumerConfig{Connection: rabbit, Queue: "work", Destinations: []string{"work"}},
		func(_ context.Context, d *ladder.Delivery) error {
			got <- string(d.Body)
			return nil
		})
	ch := fixture.OpenChannel(t, url)
	_, err := ch.QueueDelete("work", false, false, false)
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		if ch.IsClosed() {
			ch = fixture.OpenChannel(t, url)
		}
		q, err := ch.QueueDeclarePassive("work", true, false, false, false, nil)
		return err == nil && q.Consumers > 0
	}, testwait.Limit, 20*time.Millisecond)
	assert.Contains(t, log.String(), "queue is gone with its messages")
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{Body: []byte("again")}))
	select {
	case b := <-got:
		assert.Equal(t, "again", b)
	case <-time.After(testwait.Limit):
		require.Fail(t, "the consumer stopped")
	}
}

func TestConsumerClassicQueueWithArguments(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	fixture.Start(t, l, ladder.ConsumerConfig{
		Connection: fixture.ConnectionTo(url), Queue: "work", QueueArguments: map[string]any{"x-queue-type": "classic", "x-expires": 60 * 24 * 3600 * 1000},
	}, func(context.Context, *ladder.Delivery) error { return nil })
	// An int is sent unchanged, not truncated to 32 bits.
	_, err := fixture.OpenChannel(t, url).QueueDeclare("work", true, false, false, false, amqp.Table{"x-queue-type": "classic", "x-expires": int64(60 * 24 * 3600 * 1000)})
	require.NoError(t, err)
}
