//nolint:thelper // the functions passed to laddertest.Run are tests, not helpers
package laddertest_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/middleware"
)

// TestWeekOfRetries is the main use of this package: a handler fails for five days, until the mail
// server is back.
func TestWeekOfRetries(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		handler := newRecorder()
		handler.failures = 7
		b.Consume(ladder.ConsumerConfig{
			Queue:        "mails",
			Destinations: []string{"mail.due"},
			Retry:        ladder.ExponentialBackoff{Initial: time.Hour, Max: 64 * time.Hour, Jitter: -1, MaxAttempts: 9},
		}, handler.handle)

		publish(t, b, "mail.due", 30*time.Minute, "hello")
		b.Drain()

		const first = 30 * time.Minute
		require.Len(t, handler.seen, 8)
		for i, seen := range handler.seen {
			want := first + (time.Hour<<i - time.Hour) // 1 h + 2 h + 4 h and so on
			assert.Equal(t, record{want, "mails", "hello", i + 1, 0}, seen)
		}
		assert.Equal(t, 127*time.Hour+first, time.Since(handler.start), "the clock stands at the last delivery")
		assert.Empty(t, b.Failed("mails"))

		published := b.Published()
		require.Len(t, published, 8)
		assert.Equal(t, "mail.due", published[0].Destination)
		assert.Equal(t, first, published[0].Delay)
		assert.False(t, published[0].Retry)
		assert.Empty(t, published[0].Queue)
		for i, retry := range published[1:] {
			assert.True(t, retry.Retry)
			assert.Equal(t, "mail.due", retry.Destination)
			assert.Equal(t, "mails", retry.Queue)
			assert.Equal(t, time.Hour<<i, retry.Delay)
			assert.True(t, retry.NotBefore.Equal(retry.At.Add(retry.Delay)))
			assert.Equal(t, int64(i+2), retry.Publishing.Headers[ladder.HeaderAttempt])
			assert.Equal(t, "id-hello", retry.Publishing.MessageId)
		}
	})
}

func TestNoAttemptLeft(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		handler := newRecorder()
		handler.failures = 3
		b.Consume(ladder.ConsumerConfig{
			Queue: "mails", Destinations: []string{"mail.due"}, Retry: ladder.FixedSteps{time.Minute, time.Hour}, FailedQueue: "dead mails",
		}, handler.handle)
		publish(t, b, "mail.due", 0, "hello")
		b.Drain()

		assert.Equal(t, []time.Duration{0, time.Minute, time.Minute + time.Hour}, handler.instants())
		failed := b.Failed("mails")
		require.Len(t, failed, 1)
		assert.Equal(t, "hello", string(failed[0].Body))
		assert.Equal(t, "mail.due", failed[0].Destination)
		assert.Equal(t, "dead mails", failed[0].RoutingKey)
		assert.Equal(t, 3, failed[0].Attempt)
		require.NotNil(t, failed[0].Failure)
		assert.Equal(t, errDown.Error(), failed[0].Failure.Reason)
		assert.Equal(t, "mails", failed[0].Failure.Queue)
		assert.True(t, failed[0].Failure.First.Equal(handler.start))
		assert.True(t, failed[0].Failure.Last.Equal(handler.start.Add(time.Minute+time.Hour)))

		last := b.Published()[3]
		assert.False(t, last.Retry)
		assert.Equal(t, "dead mails", last.Queue)
		assert.Equal(t, "mail.due", last.Destination)
		assert.Zero(t, last.Delay)
	})
}

func TestRetryAfterIsNoAttempt(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		handler := newRecorder()
		handler.failures, handler.err = 50, fmt.Errorf("quota used up: %w", ladder.RetryAfter(time.Hour))
		b.Consume(ladder.ConsumerConfig{Queue: "mails", Destinations: []string{"mail.due"}, Retry: ladder.NoRetry{}}, handler.handle)
		publish(t, b, "mail.due", 0, "hello")
		b.Drain()
		require.Len(t, handler.seen, 51)
		assert.Equal(t, record{50 * time.Hour, "mails", "hello", 1, 0}, handler.seen[50])
		assert.Empty(t, b.Failed("mails"))
		assert.True(t, b.Published()[1].Retry)
	})
}

func TestPermanent(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		handler := newRecorder()
		handler.failures, handler.err = 1, ladder.Permanent(errors.New("no such address"))
		b.Consume(ladder.ConsumerConfig{Queue: "mails", Destinations: []string{"mail.due"}}, handler.handle)
		publish(t, b, "mail.due", time.Second, "hello")
		b.Drain()
		assert.Len(t, handler.seen, 1)
		require.Len(t, b.Failed("mails"), 1)
		assert.Equal(t, "no such address", b.Failed("mails")[0].Failure.Reason)
		b.Drain()
		assert.Len(t, handler.seen, 1, "failed messages stay where they are")
	})
}

// A policy allows two attempts, with this delay between them.
type policy time.Duration

func (p policy) Next(attempt int, _ error) (time.Duration, bool) {
	return time.Duration(p), attempt < 2
}

func TestPolicyDelaysOutOfRange(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Levels: 6})
	require.NoError(t, err)
	for name, tc := range map[string]struct{ asked, got time.Duration }{
		"negative":           {-time.Second, 0},
		"beyond the horizon": {64 * time.Second, 63 * time.Second},
		"a year":             {365 * 24 * time.Hour, 63 * time.Second},
		"the horizon":        {63 * time.Second, 63 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
				handler := newRecorder()
				handler.failures = 1
				var observer observer
				b.Consume(ladder.ConsumerConfig{
					Queue: "mails", Destinations: []string{"mail.due"}, Retry: policy(tc.asked), Connection: &ladder.Connection{Observer: &observer},
				}, handler.handle)
				publish(t, b, "mail.due", 0, "hello")
				b.Drain()
				assert.Equal(t, []time.Duration{0, tc.got}, handler.instants())
				assert.Equal(t, tc.got, observer.handled[0].RetryDelay)
			})
		})
	}
}

// TestRetryOfTheLargestMessage retries a message whose headers nearly fill a frame. The retry adds
// headers, and must still fit.
func TestRetryOfTheLargestMessage(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		handler := newRecorder()
		handler.failures, handler.err = 1, errors.New(strings.Repeat("long", 256))
		b.Consume(ladder.ConsumerConfig{Queue: "mails", Destinations: []string{"mail.due"}}, handler.handle)
		size := 128 << 10
		for b.Publisher().PublishDelayed(t.Context(), "mail.due", 0, amqp.Publishing{Headers: amqp.Table{"big": strings.Repeat("x", size)}}) != nil {
			size -= 100
		}
		b.Drain()
		assert.Len(t, handler.seen, 2)
		assert.Empty(t, b.Failed("mails"))
	})
}

// TestSlackOfRetries uses a ladder that prefers one hop of 8 s to three hops of 7 s in total.
func TestSlackOfRetries(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Slack: 0.2})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
		handler := newRecorder()
		handler.failures = 1
		b.Consume(ladder.ConsumerConfig{Queue: "mails", Destinations: []string{"mail.due"}, Retry: ladder.FixedSteps{7 * time.Second}}, handler.handle)
		publish(t, b, "mail.due", 15*time.Second, "x")
		b.Drain()
		assert.Equal(t, []record{
			{16 * time.Second, "mails", "x", 1, time.Second},
			{24 * time.Second, "mails", "x", 2, time.Second},
		}, handler.seen)
		assert.Equal(t, 7*time.Second, b.Published()[1].Delay, "the requested delay")
	})
}

// TestAwaitDueOfCelery shows that AwaitDue does not wait for an eta that is an hour ahead: the
// message goes through the ladder again.
func TestAwaitDueOfCelery(t *testing.T) {
	t.Parallel()
	l, err := ladder.Celery(ladder.CeleryConfig{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		handler := newRecorder()
		b.Consume(ladder.ConsumerConfig{Queue: "shop", Destinations: []string{"shop"}}, middleware.AwaitDue(handler.handle))
		require.NoError(t, b.Publisher().PublishDelayed(t.Context(), "shop", 0, amqp.Publishing{
			Headers: amqp.Table{"eta": time.Now().Add(time.Hour).UTC().Format("2006-01-02T15:04:05.000000+00:00")},
		}))
		b.Drain()
		assert.Equal(t, []record{{time.Hour, "shop", "", 1, 0}}, handler.seen)
		published := b.Published()
		require.Len(t, published, 2)
		assert.True(t, published[1].Retry)
		assert.Equal(t, time.Hour, published[1].Delay)
	})
}

// TestRetriesOfWhatNServiceBusHasRetried retries a message that NServiceBus retried before. Its old
// headers must not change when it is due.
func TestRetriesOfWhatNServiceBusHasRetried(t *testing.T) {
	t.Parallel()
	laddertest.Run(t, ladder.NServiceBusV2(), func(t *testing.T, b *laddertest.Broker) {
		handler := newRecorder()
		handler.failures = 2
		b.Consume(ladder.ConsumerConfig{Queue: "shop", Destinations: []string{"shop"}, Retry: ladder.FixedSteps{time.Minute, time.Hour}}, middleware.AwaitDue(handler.handle))
		theirs := func(ago time.Duration) string {
			return strings.Replace(time.Now().Add(-ago).UTC().Format("2006-01-02 15:04:05.000000 Z"), ".", ":", 1)
		}
		require.NoError(t, b.Publisher().PublishDelayed(t.Context(), "shop", 42*time.Second, amqp.Publishing{Headers: amqp.Table{
			"NServiceBus.TimeSent": theirs(2 * time.Hour), "NServiceBus.Retries.Timestamp": theirs(time.Hour), "NServiceBus.Transport.RabbitMQ.DelayInSeconds": int32(10),
		}}))
		b.Drain()
		const first = 42 * time.Second
		assert.Equal(t, []time.Duration{first, first + time.Minute, first + time.Minute + time.Hour}, handler.instants())
	})
}

// go test can't run the package's example, which needs a *testing.T.
func TestExample(t *testing.T) {
	t.Parallel()
	checkReminder(t)
}
