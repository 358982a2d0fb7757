package laddertest_test

import (
	"context"
	"log/slog"
	"slices"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/text/cause"
	"github.com/rabbitladder/ladder/laddertest"
)

func TestMaxAgeEndsEveryKindOfRetry(t *testing.T) {
	t.Parallel()
	for _, down := range []error{errDown, ladder.RetryAfter(time.Minute), ladder.RetryAfter(24 * time.Hour), ladder.UnavailableFor(errDown, time.Minute)} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			t.Helper()
			config := ladder.ConsumerConfig{MaxAge: 10 * time.Minute, Retry: ladder.FixedSteps{time.Minute, time.Hour}}
			p := consumeWith(b, config, 100*time.Hour, down)
			publish(t, b, "work", time.Hour, "code")
			b.Drain()
			failed := b.Failed("work")
			require.Len(t, failed, 1)
			assert.Equal(t, 70*time.Minute, failed[0].Failure.Last.Sub(p.start), down)
			assert.Equal(t, time.Hour, failed[0].FirstDue.Sub(p.start))
			assert.Less(t, p.calls[len(p.calls)-1], 70*time.Minute)
			assert.Contains(t, failed[0].Failure.Reason, "ladder: message is too old: it was first due at 2000-01-01T01:00:00Z, and MaxAge is 10m0s")
			_, postponed := ladder.AsRetryAfter(down)
			assert.Equal(t, !postponed, p.logged("; the last error: "+errDown.Error()) == 1)
			assert.Equal(t, 1, p.logged("message is too old, and goes to the failed queue"))
		})
	}
}

func TestOldMessagesUseNoTurns(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		p := consumeWith(b, ladder.ConsumerConfig{MaxAge: 10 * time.Minute, RateLimit: ladder.Rate{Messages: 1, Per: time.Hour}}, 0, nil)
		publishEvery(t, b, 100, 0)
		publish(t, b, "work", 55*time.Minute, "fresh")
		b.Drain()
		assert.Equal(t, []time.Duration{0, time.Hour}, p.calls)
		assert.Len(t, b.Failed("work"), 99)
	})
}

func TestOldMessagesAreNoProbes(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		p := consumeWith(b, ladder.ConsumerConfig{MaxAge: time.Minute}, time.Hour, ladder.Unavailable(errDown))
		publishEvery(t, b, 600, time.Second)
		b.Advance(10 * time.Minute)
		assert.Len(t, p.holds, 1)
		assert.Less(t, len(p.calls), 30)
		assert.Greater(t, len(b.Failed("work")), 450)
	})
}

func TestHandlersSeeFirstDueAndExpiresAtEveryAttempt(t *testing.T) {
	t.Parallel()
	start := time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)
	now := start.Add(time.Hour)
	for name, c := range map[string]struct {
		msg               amqp.Publishing
		firstDue, expires time.Time
	}{
		"bare":                     {amqp.Publishing{}, now, time.Time{}},
		"timestamp":                {amqp.Publishing{Timestamp: start}, start, time.Time{}},
		"timestamp in ms":          {amqp.Publishing{Timestamp: time.Unix(start.UnixMilli(), 0)}, start, time.Time{}},
		"timestamp in µs":          {amqp.Publishing{Timestamp: time.Unix(start.UnixMicro(), 0)}, start, time.Time{}},
		"timestamp in ns":          {amqp.Publishing{Timestamp: time.Unix(start.UnixNano(), 0)}, start, time.Time{}},
		"timestamp in .NET ticks":  {amqp.Publishing{Timestamp: time.Unix(630_822_816e9, 0)}, now, time.Time{}},
		"future timestamp":         {amqp.Publishing{Timestamp: now.Add(time.Hour)}, now, time.Time{}},
		"future timestamp in ms":   {amqp.Publishing{Timestamp: time.Unix(now.Add(time.Hour).UnixMilli(), 0)}, now, time.Time{}},
		"timestamp of 0":           {amqp.Publishing{Timestamp: time.Unix(0, 0)}, now, time.Time{}},
		"expiration":               {amqp.Publishing{Expiration: "60000"}, now, now.Add(time.Minute)},
		"timestamp and expiration": {amqp.Publishing{Timestamp: start, Expiration: "7200000"}, start, now.Add(2 * time.Hour)},
		"impossible expiration":    {amqp.Publishing{Expiration: "99999999999999999"}, now, time.Time{}},
		"forged":                   {amqp.Publishing{Headers: amqp.Table{ladder.HeaderFirstDue: int64(1), ladder.HeaderExpires: int64(1)}}, now, time.Time{}},
	} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			t.Helper()
			time.Sleep(time.Hour)
			calls := 0
			b.Consume(ladder.ConsumerConfig{
				Queue: "work", Retry: ladder.FixedSteps{time.Second, time.Second}, Connection: &ladder.Connection{Logger: slog.New(slog.DiscardHandler)},
			}, func(_ context.Context, d *ladder.Delivery) error {
				calls++
				assert.Equal(t, c.firstDue, d.FirstDue.UTC(), name)
				assert.Equal(t, c.expires, d.Expires.UTC(), name)
				return errDown
			})
			b.EnqueueFrom("work", "shop", "order", c.msg)
			b.Drain()
			assert.Equal(t, 3, calls, "without MaxAge, an old Timestamp makes nothing too old")
		})
	}
}

func TestMaxAgeRespectsAnExpiration(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		p := consumeWith(b, ladder.ConsumerConfig{MaxAge: 24 * time.Hour, Retry: ladder.FixedSteps{30 * time.Second, time.Hour}}, 100*time.Hour, errDown)
		b.Enqueue("work", amqp.Publishing{Expiration: "60000"})
		b.Drain()
		assert.Equal(t, seconds(0, 30), p.calls)
		failed := b.Failed("work")
		require.Len(t, failed, 1)
		assert.Equal(t, "ladder: message is too old: its publisher's Expiration ended at 2000-01-01T00:01:00Z; the last error: "+errDown.Error(),
			failed[0].Failure.Reason)

		b.Enqueue("work", amqp.Publishing{Expiration: "1000", Timestamp: p.start})
		b.Advance(0)
		assert.Len(t, p.calls, 3, "the broker has delivered it, so its Timestamp is not when it was sent")
	})
}

func TestRetryEndsWithItsExpiration(t *testing.T) {
	t.Parallel()
	for _, eventAge := range []time.Duration{0, 59 * time.Second, time.Hour} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			t.Helper()
			p := consumeWith(b, ladder.ConsumerConfig{Retry: ladder.FixedSteps{30 * time.Second, 20 * time.Second, time.Hour}}, 100*time.Hour, errDown)
			b.Enqueue("work", amqp.Publishing{Expiration: "60000", Timestamp: p.start.Add(-eventAge)})
			b.Drain()
			assert.Equal(t, seconds(0, 30, 50), p.calls)
			failed := b.Failed("work")
			require.Len(t, failed, 1)
			assert.Equal(t, "ladder: message is too old: its publisher's Expiration ended at 2000-01-01T00:01:00Z; the last error: "+errDown.Error(),
				failed[0].Failure.Reason)
			assert.Equal(t, time.Minute, failed[0].Failure.Last.Sub(p.start))
		})
	}
}

// Such a stored expiry can count from the Timestamp of an old event.
func TestExpiryThatIsNotKnownToApplyNeedsAMaxAge(t *testing.T) {
	t.Parallel()
	for maxAge, calls := range map[time.Duration]int{0: 3, time.Hour: 0} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			t.Helper()
			p := consumeWith(b, ladder.ConsumerConfig{MaxAge: maxAge, Retry: ladder.FixedSteps{time.Second, time.Second}}, 100*time.Hour, errDown)
			expires := p.start.Add(-time.Minute)
			b.Enqueue("work", amqp.Publishing{Headers: amqp.Table{ladder.HeaderDestination: "work", ladder.HeaderExpires: expires.UnixMilli()}})
			b.Drain()
			assert.Len(t, p.calls, calls)
			require.Len(t, b.Failed("work"), 1)
			assert.WithinDuration(t, expires, b.Failed("work")[0].Expires, 0, "retries keep it for the replicas that have a MaxAge")
		})
	}
}

func TestConsumerOfAFailedQueueGetsExpiredMessages(t *testing.T) {
	t.Parallel()
	for _, maxAge := range []time.Duration{0, time.Hour} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			t.Helper()
			p := consumeWith(b, ladder.ConsumerConfig{Retry: ladder.FixedSteps{time.Hour}}, 100*time.Hour, errDown)
			var calls []time.Duration
			b.Consume(ladder.ConsumerConfig{
				Queue: "work.failed", MaxAge: maxAge, Retry: ladder.FixedSteps{time.Minute, time.Minute, time.Minute},
				Connection: &ladder.Connection{Logger: slog.New(slog.DiscardHandler)},
			}, func(_ context.Context, d *ladder.Delivery) error {
				calls = append(calls, time.Since(p.start))
				assert.Equal(t, time.Minute, d.Expires.Sub(p.start))
				if len(calls) < 3 {
					return errDown
				}
				return nil
			})
			b.Enqueue("work", amqp.Publishing{Expiration: "60000"})
			b.Drain()
			assert.Equal(t, seconds(60, 120, 180), calls)
		})
	}
}

func TestForwardedMessageAgesFromItsDueTime(t *testing.T) {
	t.Parallel()
	byHand := func(d *ladder.Delivery) amqp.Publishing {
		return amqp.Publishing{Headers: d.Headers, Timestamp: d.Timestamp}
	}
	for _, copyOf := range []func(*ladder.Delivery) amqp.Publishing{(*ladder.Delivery).Publishing, byHand} {
		for _, exchange := range []string{"", "shop"} {
			run(t, func(t *testing.T, b *laddertest.Broker) {
				t.Helper()
				p := consumeWith(b, ladder.ConsumerConfig{MaxAge: time.Minute}, 0, nil)
				b.Consume(ladder.ConsumerConfig{
					Queue: "forward", Destinations: []string{"forward"}, Retry: ladder.FixedSteps{30 * time.Second, time.Minute},
					Connection: &ladder.Connection{Logger: slog.New(slog.DiscardHandler)},
				}, func(_ context.Context, d *ladder.Delivery) error {
					b.EnqueueFrom("work", exchange, "work", copyOf(d))
					return errDown
				})
				publish(t, b, "forward", time.Hour, "code")
				b.Drain()
				assert.Equal(t, seconds(3600, 3630), p.calls)
				failed := b.Failed("work")
				require.Len(t, failed, 1, "the third copy is really too old")
				assert.Equal(t, time.Hour, failed[0].FirstDue.Sub(p.start))
				assert.Zero(t, failed[0].Timestamp.Sub(p.start), "the Timestamp stays the publisher's")
			})
		}
	}
}

func TestTooOldMessageNamesItsHeldKey(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		newWebhooks(b, ladder.ConsumerConfig{MaxAge: 10 * time.Minute}, time.Hour).send("ann", 20)
		b.Drain()
		named := 0
		for _, d := range b.Failed("work") {
			general, words := cause.Of(d.Failure.Reason, d.Failure.Key)
			assert.NotContains(t, general, "ann")
			if slices.Contains(words, "ann") {
				named++
			}
		}
		assert.Equal(t, 20, named)
	})
}
