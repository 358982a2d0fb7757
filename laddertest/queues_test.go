//nolint:thelper // the functions passed to laddertest.Run are tests, not helpers
package laddertest_test

import (
	"context"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// TestFanOut sends a message to two queues. One handler fails; the other must not see the retry.
func TestFanOut(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		bad, good := newRecorder(), newRecorder()
		bad.failures = 1
		retry := ladder.FixedSteps{time.Minute}
		b.Consume(ladder.ConsumerConfig{Queue: "mails", Destinations: []string{"user.created"}, Retry: retry}, func(ctx context.Context, d *ladder.Delivery) error {
			err := bad.handle(ctx, d)
			d.Body[0], d.Headers["list"].([]any)[0] = 'X', "changed"
			return err
		})
		b.Consume(ladder.ConsumerConfig{Queue: "statistics", Destinations: []string{"user.created", "user.deleted"}, Retry: retry}, func(ctx context.Context, d *ladder.Delivery) error {
			assert.Equal(t, []any{"mine"}, d.Headers["list"], "each queue has its own copy")
			return good.handle(ctx, d)
		})
		require.NoError(t, b.Publisher().PublishDelayed(t.Context(), "user.created", time.Hour, amqp.Publishing{
			Headers: amqp.Table{"list": []any{"mine"}}, Body: []byte("anna"),
		}))
		b.Drain()
		assert.Equal(t, []record{{time.Hour, "statistics", "anna", 1, 0}}, good.seen)
		require.Len(t, bad.seen, 2)
		assert.Equal(t, record{time.Hour + time.Minute, "mails", "anna", 2, 0}, bad.seen[1], "the retry has the original message")
	})
}

func TestParked(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		handler := newRecorder()
		publish(t, b, "mail.due", time.Hour, "early")
		publish(t, b, "mail.due", 2*time.Hour, "bound in time")
		publish(t, b, "mail", 3*time.Hour, "another destination")
		b.Advance(90 * time.Minute)
		assert.Equal(t, 90*time.Minute, time.Since(handler.start))
		b.Consume(ladder.ConsumerConfig{Queue: "mails", Destinations: []string{"mail.due"}}, handler.handle)
		b.Drain()
		assert.Equal(t, []record{{2 * time.Hour, "mails", "bound in time", 1, 0}}, handler.seen)
		parked := b.Parked()
		require.Len(t, parked, 2)
		assert.Equal(t, "early", string(parked[0].Body))
		assert.Equal(t, "mail.due", parked[0].Destination)
		assert.Equal(t, "mail", parked[1].Destination)
	})
}

// TestBindIsAtTheDueTime sleeps past the due time before it binds the queue: the message must be
// parked.
func TestBindIsAtTheDueTime(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		publish(t, b, "mail.due", time.Minute, "lost")
		time.Sleep(2 * time.Minute)
		b.Bind("mails", "mail.due")
		b.Drain()
		assert.Len(t, b.Parked(), 1)

		// A queue keeps messages until it has a consumer.
		publish(t, b, "mail.due", time.Minute, "kept")
		b.Advance(time.Hour)
		handler := newRecorder()
		b.Consume(ladder.ConsumerConfig{Queue: "mails", Passive: true}, handler.handle)
		b.Drain()
		assert.Equal(t, []record{{0, "mails", "kept", 1, 59 * time.Minute}}, handler.seen)
	})
}

// TestConsumeFailedQueue consumes the failed queue of another consumer.
func TestConsumeFailedQueue(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		undertaker := newRecorder()
		b.Consume(ladder.ConsumerConfig{Queue: "mails", Destinations: []string{"mail.due"}, Retry: ladder.NoRetry{}}, func(context.Context, *ladder.Delivery) error {
			return errDown
		})
		publish(t, b, "mail.due", time.Minute, "hello")
		b.Drain()
		assert.Len(t, b.Failed("mails"), 1)
		b.Consume(ladder.ConsumerConfig{Queue: ladder.FailedQueue("mails")}, undertaker.handle)
		b.Drain()
		assert.Empty(t, b.Failed("mails"))
		assert.Equal(t, []record{{time.Minute, "mails.failed", "hello", 1, 0}}, undertaker.seen)
	})
}

func TestConsumerOfAFailedQueueHasItsOwnAttempts(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		retry := ladder.FixedSteps{time.Second, time.Second}
		b.Consume(ladder.ConsumerConfig{Queue: "mails", Destinations: []string{"mail.due"}, Retry: retry}, func(context.Context, *ladder.Delivery) error {
			return errDown
		})
		var seen []*ladder.Delivery
		var attempts []int
		b.Consume(ladder.ConsumerConfig{Queue: "mails.failed", Retry: retry}, func(_ context.Context, d *ladder.Delivery) error {
			seen = append(seen, d)
			attempts = append(attempts, d.Attempt)
			if len(seen)%2 == 1 {
				return ladder.RetryAfter(time.Second)
			}
			return assert.AnError
		})
		publish(t, b, "mail.due", 0, "hello")
		b.Advance(time.Hour)
		require.Equal(t, []int{1, 1, 2, 2, 3, 3}, attempts)
		assert.EqualValues(t, 3, seen[0].Headers[ladder.HeaderAttempt])
		assert.Equal(t, errDown.Error(), seen[1].Failure.Reason)
		assert.Equal(t, seen[2].Failure.Last, seen[2].Failure.First, "the first failure in this queue")
		failed := b.Failed("mails.failed")
		require.Len(t, failed, 1)
		assert.Equal(t, 3, failed[0].Attempt)
		assert.Equal(t, "mail.due", failed[0].Destination)
		assert.Equal(t, "mails.failed", failed[0].Failure.Queue)
		assert.Equal(t, assert.AnError.Error(), failed[0].Failure.Reason)
	})
}
