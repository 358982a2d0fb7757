package consuming_test

import (
	"context"
	"fmt"
	"slices"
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

// setConsumerTimeout changes the broker's consumer_timeout during a test. It applies to all
// consumers, so no other test may run in parallel.
func setConsumerTimeout(t *testing.T, broker *brokertest.Broker, timeout time.Duration) {
	t.Helper()
	set := func(consumer, tick time.Duration) string {
		return fmt.Sprintf("application:set_env(rabbit, consumer_timeout, %d), application:set_env(rabbit, channel_tick_interval, %d).",
			consumer.Milliseconds(), tick.Milliseconds())
	}
	fixture.Change(t, broker, set(timeout, 200*time.Millisecond), set(30*time.Minute, time.Minute))
}

// TestFaultConsumerTimeoutOfTheBroker has a handler that takes longer than the broker's
// consumer_timeout. The broker requeues all messages of the consumer.
func TestFaultConsumerTimeoutOfTheBroker(t *testing.T) {
	broker := brokertest.Controlled(t)
	setConsumerTimeout(t, broker, time.Second)
	l, url := fixture.Small(t), broker.VHost(t)
	var o fixture.Handled
	var slow atomic.Int64
	release := make(chan struct{})
	stop := fixture.Start(t, l, ladder.ConsumerConfig{
		Connection: brokertest.Steered(&ladder.Connection{URLs: []string{url}, Observer: &o}), Queue: "work", Destinations: []string{"work"},
	}, func(_ context.Context, d *ladder.Delivery) error {
		if d.MessageId == "slow" && slow.Add(1) == 1 {
			<-release // it ignores its context
		}
		return nil
	})
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{MessageId: "slow"}))
	// It is delivered again while the first handler is still running.
	require.Eventually(t, func() bool { return slow.Load() >= 2 }, testwait.Limit, 10*time.Millisecond)
	events := o.WaitFor(t, 1)
	assert.Equal(t, ladder.OutcomeHandled, events[0].Outcome)
	close(release)
	stale := o.WaitFor(t, 2)[1]
	assert.Equal(t, ladder.OutcomeLost, stale.Outcome)
	require.ErrorIs(t, stale.SettleErr, ladder.ErrConnectionLost)
	for range 100 {
		require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{}))
	}
	for _, e := range o.WaitFor(t, 102)[2:] {
		assert.Equal(t, ladder.OutcomeHandled, e.Outcome)
	}
	require.NoError(t, stop())
	assert.Zero(t, fixture.MessageCount(t, url, "work"))
}

// TestFaultSlowHandlersMultiplyNothing has handlers that fail after the broker has taken their
// messages back. Only the attempts that are fast enough count.
func TestFaultSlowHandlersMultiplyNothing(t *testing.T) {
	const messages = 10
	broker := brokertest.Controlled(t)
	setConsumerTimeout(t, broker, time.Second)
	l, url := fixture.Small(t), broker.VHost(t)
	var fast atomic.Bool
	causes := make(chan error, 1000)
	stop := fixture.Start(t, l, ladder.ConsumerConfig{
		Connection: brokertest.Steered(&ladder.Connection{URLs: []string{url}}), Queue: "work", Destinations: []string{"work"}, Concurrency: 1, Retry: ladder.FixedSteps{0, 0, 0},
	}, func(ctx context.Context, _ *ladder.Delivery) error {
		if !fast.Load() {
			<-ctx.Done()
			causes <- context.Cause(ctx)
		}
		return fixture.ErrTest
	})
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	for i := range messages {
		require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{MessageId: fmt.Sprint(i)}))
	}
	for range 4 {
		require.ErrorIs(t, fixture.Receive(t, causes), ladder.ErrConnectionLost)
	}
	fast.Store(true)
	ids := map[string]bool{}
	for _, d := range fixture.FailedMessages(t, l, url, "work.failed", messages) {
		ids[d.MessageId] = true
		assert.Equal(t, 4, d.Attempt)
	}
	assert.Len(t, ids, messages)
	fixture.WaitForCount(t, url, "work", 0)
	require.NoError(t, stop())
	assert.Zero(t, fixture.MessageCount(t, url, "work.failed"))
}

// TestFaultHandlerTimeoutEndsTheLoop has handlers that are always too slow, and a HandlerTimeout below
// the broker's.
func TestFaultHandlerTimeoutEndsTheLoop(t *testing.T) {
	const messages = 5
	broker := brokertest.Controlled(t)
	setConsumerTimeout(t, broker, 5*time.Second)
	l, url := fixture.Small(t), broker.VHost(t)
	fixture.Start(t, l, ladder.ConsumerConfig{
		Connection: fixture.ConnectionTo(url), Queue: "work", Destinations: []string{"work"}, Concurrency: 1, Retry: ladder.FixedSteps{0}, HandlerTimeout: 200 * time.Millisecond,
	}, func(ctx context.Context, _ *ladder.Delivery) error {
		<-ctx.Done()
		return ctx.Err()
	})
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	require.NoError(t, p.PublishBatch(testwait.Context(t), slices.Repeat([]ladder.Message{{Destination: "work"}}, messages)))
	for _, d := range fixture.FailedMessages(t, l, url, "work.failed", messages) {
		assert.Equal(t, 2, d.Attempt)
	}
}

// TestQueueWithAConsumerTimeout gives a queue a timeout of its own, which old brokers don't know.
// A call that exceeds the timeout uses an attempt.
func TestQueueWithAConsumerTimeout(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	causes := make(chan error, 1)
	fixture.Start(t, l, ladder.ConsumerConfig{
		Connection: fixture.ConnectionTo(url), Queue: "work", Destinations: []string{"work"}, Concurrency: 1, QueueArguments: map[string]any{"x-consumer-timeout": 5000},
		Retry: ladder.FixedSteps{0},
	}, func(ctx context.Context, d *ladder.Delivery) error {
		if d.Attempt == 1 {
			<-ctx.Done()
		} else {
			assert.Contains(t, d.Failure.Reason, "consumer_timeout took the message back")
		}
		causes <- context.Cause(ctx)
		return nil
	})
	require.NoError(t, fixture.OpenChannel(t, url).Publish("", "work", true, false, amqp.Publishing{}))
	require.ErrorIs(t, fixture.Receive(t, causes), ladder.ErrConnectionLost)
	require.NoError(t, fixture.Receive(t, causes), "the second attempt")
}

// TestDeletedQueueEndsItsHandlers deletes the queue of a consumer whose only handler is busy.
func TestDeletedQueueEndsItsHandlers(t *testing.T) {
	t.Parallel()
	l, url := fixture.Small(t), brokertest.VHost(t)
	var o fixture.Handled
	busy, causes := make(chan struct{}, 1), make(chan error, 1)
	fixture.Start(t, l, ladder.ConsumerConfig{
		Connection: brokertest.Steered(&ladder.Connection{URLs: []string{url}, Observer: &o}), Queue: "work", Destinations: []string{"work"}, Concurrency: 1,
	}, func(ctx context.Context, d *ladder.Delivery) error {
		if d.MessageId != "busy" {
			return nil
		}
		busy <- struct{}{}
		<-ctx.Done()
		causes <- context.Cause(ctx)
		return ladder.Permanent(fixture.ErrTest)
	})
	p := fixture.NewPublisher(t, l, ladder.PublisherConfig{Connection: fixture.ConnectionTo(url)})
	require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{MessageId: "busy"}))
	fixture.Receive(t, busy)
	_, err := fixture.OpenChannel(t, url).QueueDelete("work", false, false, false)
	require.NoError(t, err)
	require.ErrorIs(t, fixture.Receive(t, causes), ladder.ErrConnectionLost)
	assert.Equal(t, ladder.OutcomeLost, o.WaitFor(t, 1)[0].Outcome)
	require.Eventually(t, func() bool {
		_, err := fixture.OpenChannel(t, url).QueueDeclarePassive("work", true, false, false, false, nil)
		return err == nil
	}, testwait.Limit, 100*time.Millisecond)
	require.Eventually(t, func() bool { // its binding follows
		require.NoError(t, p.PublishDelayed(testwait.Context(t), "work", 0, amqp.Publishing{}))
		return len(o.List()) > 1
	}, testwait.Limit, 100*time.Millisecond)
	assert.Zero(t, fixture.MessageCount(t, url, "work.failed"), "the result of a message that was taken back")
}
