package consuming_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// TestFaultConsumerShutdownUnderLoad stops a consumer repeatedly while handlers of all kinds run.
// Each message must still be done exactly once.
func TestFaultConsumerShutdownUnderLoad(t *testing.T) {
	const messages, rounds = 3000, 10
	const timeout = time.Second
	l, url := fixture.FaultLadder(t), brokertest.VHost(t)
	b := newBooks()
	var mu sync.Mutex
	causes := map[error]int{}
	handler := func(ctx context.Context, d *ladder.Delivery) error {
		if fixture.NumberOf(d)%20 == 0 && rand.N(3) > 0 {
			select {
			case <-time.After(3 * timeout):
			case <-ctx.Done():
				mu.Lock()
				defer mu.Unlock()
				causes[context.Cause(ctx)]++
				return ctx.Err()
			}
		}
		return b.handle(ctx, d)
	}
	config := ladder.ConsumerConfig{
		Connection: brokertest.Steered(&ladder.Connection{URLs: []string{url}, Observer: b}), Queue: "work", Destinations: []string{"work"}, Concurrency: 50, Prefetch: 200, ShutdownTimeout: timeout,
		Retry: ladder.ExponentialBackoff{Initial: 10 * time.Millisecond, Max: 100 * time.Millisecond, MaxAttempts: faultyAttempts},
	}
	if !brokertest.For(t).Broker.Holds() {
		brokertest.UseLevels(t, url) // the goroutines of a stand-in would look like leaks
	}
	before := goleak.IgnoreCurrent()
	for round := range rounds {
		stop := fixture.Start(t, l, config, handler)
		p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
		batch := make([]ladder.Message, messages/rounds)
		for i := range batch {
			batch[i] = ladder.Message{Destination: "work", Delay: rand.N(300 * time.Millisecond), Publishing: amqp.Publishing{MessageId: fmt.Sprint(round*len(batch) + i)}}
		}
		require.NoError(t, p.PublishBatch(testwait.Context(t), batch))
		fixture.ClosePublisher(t, p)
		time.Sleep(rand.N(300 * time.Millisecond)) // stop at a random moment
		began := time.Now()
		require.NoError(t, stop(), "handlers end with their contexts")
		assert.Less(t, time.Since(began), timeout+10*time.Second, "it goes on for ShutdownTimeout, and closes two connections")
		require.NoError(t, goleak.Find(before))
	}
	mu.Lock()
	assert.Equal(t, []error{ladder.ErrShutdownTimeout}, keys(causes))
	mu.Unlock()

	config.ShutdownTimeout = testwait.Limit
	stop := fixture.Start(t, l, config, b.handle)
	stopFailed := fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "work.failed", Retry: ladder.NoRetry{}}, b.fail)
	b.waitFor(t, messages)
	fixture.WaitForCount(t, url, "work", 0)
	require.NoError(t, stop())
	require.NoError(t, stopFailed())
	_, duplicates, wrong := b.over()
	assert.Empty(t, wrong)
	assert.Zero(t, duplicates)
	assert.Zero(t, b.lost)
	assert.Zero(t, fixture.MessageCount(t, url, "work.failed.failed"), "an attempt that was interrupted is not counted")
	assert.Positive(t, b.outcomes[ladder.OutcomeRequeued])
	t.Logf("%v, %d handlers were interrupted", b.outcomes, causes[ladder.ErrShutdownTimeout])
}

func keys(m map[error]int) []error {
	var list []error
	for key := range m {
		list = append(list, key)
	}
	return list
}

// TestConsumerTakesNothingWhileItStops loses the connection after Run's context has ended, while a
// handler is still running.
func TestConsumerTakesNothingWhileItStops(t *testing.T) {
	t.Parallel()
	const messages = 10
	l, direct := fixture.Small(t), brokertest.VHost(t)
	proxy, through := brokertest.Proxied(t, direct)
	c, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
		Connection: fixture.Impatient(nil, through), Queue: "work", Destinations: []string{"work"}, ShutdownTimeout: testwait.Limit,
	})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	begun, end, ended := make(chan struct{}, messages+1), make(chan struct{}), make(chan error, 1)
	go func() {
		ended <- c.Run(ctx, func(context.Context, *ladder.Delivery) error {
			begun <- struct{}{}
			<-end
			return nil
		})
	}()
	fixture.Receive(t, c.Ready())
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(direct)})
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{}))
	fixture.Receive(t, begun)
	cancel()
	require.Eventually(t, func() bool { return strings.Contains(fmt.Sprint(c.Healthy()), "is stopping") }, testwait.Limit, 5*time.Millisecond)
	proxy.Cut()
	require.Eventually(t, func() bool { return proxy.Connections() == 2 }, testwait.Limit, 5*time.Millisecond, "connected again")
	for range messages - 1 {
		require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{}))
	}
	fixture.WaitForCount(t, direct, "work", messages)
	close(end)
	require.NoError(t, fixture.Receive(t, ended))
	assert.Empty(t, begun)
	assert.Equal(t, messages, fixture.MessageCount(t, direct, "work"))
}

// TestConsumerStopsIdle checks that Run returns nil whatever the broker does if no handler is
// running.
func TestConsumerStopsIdle(t *testing.T) {
	t.Parallel()
	l, direct := fixture.Small(t), brokertest.VHost(t)
	nothing := func(context.Context, *ladder.Delivery) error { return nil }
	assert.NoError(t, fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(direct), Queue: "work", ShutdownTimeout: 1}, nothing)())

	proxy, through := brokertest.Proxied(t, direct)
	stop := fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.Impatient(nil, through), Queue: "work", ShutdownTimeout: time.Second}, nothing)
	proxy.StallBoth()
	assert.NoError(t, stop())
}

// TestConsumerStopsWhileSending stops a consumer that cannot send on the message of a handler that
// has returned.
func TestConsumerStopsWhileSending(t *testing.T) {
	t.Parallel()
	brokertest.Quick(t)
	l, url := fixture.Small(t), brokertest.VHost(t)
	ch := fixture.OpenChannel(t, url)
	_, err := ch.QueueDeclare("full", true, false, false, false, amqp.Table{"x-queue-type": "quorum", "x-max-length": int64(0), "x-overflow": "reject-publish"})
	require.NoError(t, err)
	require.NoError(t, l.Declare(testwait.Context(t), ch))
	fixture.DeclareBound(t, ch, l, "work", "work", l.RetryDestination("work"))
	failed := make(chan struct{}, 1)
	stop := fixture.Start(t, l, ladder.ConsumerConfig{Connection: fixture.ConnectionTo(url), Queue: "work", Passive: true, FailedQueue: "full", ShutdownTimeout: 5 * time.Second},
		func(context.Context, *ladder.Delivery) error {
			failed <- struct{}{}
			return ladder.Permanent(fixture.ErrTest)
		})
	require.NoError(t, ch.Publish("", "work", true, false, amqp.Publishing{}))
	fixture.Receive(t, failed)
	assert.NoError(t, stop())
	assert.Equal(t, 1, fixture.MessageCount(t, url, "work")+fixture.MessageCount(t, url, "full"))
}
