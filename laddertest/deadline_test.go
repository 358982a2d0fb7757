package laddertest_test

import (
	"context"
	"slices"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// publishWithin publishes a message for the destination work, whose deadline is limit from now.
func publishWithin(t *testing.T, b *laddertest.Broker, delay, limit time.Duration) {
	t.Helper()
	deadline := ladder.WithDeadline(time.Now().Add(limit))
	require.NoError(t, b.Publisher().PublishDelayed(t.Context(), "work", delay, amqp.Publishing{}, deadline))
}

func TestHandlerIsNotCalledFromTheDeadlineOn(t *testing.T) {
	t.Parallel()
	for _, limit := range []time.Duration{-time.Hour, time.Second, time.Minute} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			t.Helper()
			p := consumeWith(b, ladder.ConsumerConfig{}, 0, nil)
			publishWithin(t, b, time.Minute, limit)
			publishWithin(t, b, 2*time.Minute, time.Hour)
			b.Drain()
			assert.Equal(t, seconds(120), p.calls)
			failed := b.Failed("work")
			require.Len(t, failed, 1)
			assert.Equal(t, limit, failed[0].Expires.Sub(p.start))
			assert.Equal(t, "ladder: message is too old: its deadline was "+p.start.Add(limit).UTC().Format(time.RFC3339), failed[0].Failure.Reason)
		})
	}
}

func TestEarlierDeadlineCounts(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		now := time.Now()
		batch := []ladder.Message{
			{Destination: "nobody"},
			{Destination: "nobody", Deadline: now.Add(time.Minute)},
			{Destination: "nobody", Deadline: now.Add(2 * time.Hour)},
			{Destination: "nobody", Deadline: time.Unix(1<<62, 0)},
		}
		require.NoError(t, b.Publisher().PublishBatch(t.Context(), batch, ladder.WithDeadline(now.Add(time.Hour))))
		require.NoError(t, b.Publisher().PublishBatch(t.Context(), batch, ladder.WithDeadline(time.Time{})))
		var none time.Time
		want := []time.Time{
			now.Add(time.Hour), now.Add(time.Minute), now.Add(time.Hour), now.Add(time.Hour),
			none, now.Add(time.Minute), now.Add(2 * time.Hour), none,
		}
		require.Len(t, b.Parked(), len(want))
		for i, d := range b.Parked() {
			assert.WithinDuration(t, want[i], d.Expires, 0, i)
			assert.WithinDuration(t, want[i], b.Published()[i].Deadline, 0, i)
		}
	})
}

func TestRetryAfterTheDeadlineFailsAtOnce(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		down  error
		calls []time.Duration
	}{
		{errDown, seconds(0, 60)},
		{ladder.RetryAfter(4 * time.Minute), seconds(0, 240, 480)},
		{ladder.RetryAfter(10 * time.Minute), seconds(0)},
		{ladder.Unavailable(errDown), seconds(0, 60)},
		{ladder.UnavailableFor(errDown, time.Hour), seconds(0)},
	} {
		for _, maxAge := range []time.Duration{0, 9 * time.Minute, 24 * time.Hour} {
			run(t, func(t *testing.T, b *laddertest.Broker) {
				t.Helper()
				config := ladder.ConsumerConfig{MaxAge: maxAge, Retry: ladder.FixedSteps{time.Minute, time.Hour}}
				p := consumeWith(b, config, 100*time.Hour, c.down)
				publishWithin(t, b, 0, 10*time.Minute)
				b.Drain()
				assert.Equal(t, c.calls, p.calls, c.down)
				failed := b.Failed("work")
				require.Len(t, failed, 1)
				assert.Equal(t, c.calls[len(c.calls)-1], failed[0].Failure.Last.Sub(p.start), c.down)
				assert.Equal(t, "ladder: message is too old: its next attempt would come after its deadline, 2000-01-01T00:10:00Z; the last error: "+c.down.Error(),
					failed[0].Failure.Reason)
			})
		}
	}
}

type lastEvent struct {
	ladder.NopObserver
	event ladder.HandleEvent
}

func (o *lastEvent) Handled(_ context.Context, e ladder.HandleEvent) { o.event = e }

func TestObserverLearnsThatARetryWasTooLate(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		var last lastEvent
		config := quietConfig("work")
		config.Connection.Observer = &last
		b.Consume(config, func(context.Context, *ladder.Delivery) error { return errDown })
		publishWithin(t, b, 0, time.Second)
		b.Drain()
		assert.Equal(t, ladder.OutcomeFailed, last.event.Outcome)
		assert.True(t, last.event.RetryTooLate)
		assert.ErrorIs(t, last.event.Err, ladder.ErrTooOld)
		assert.ErrorIs(t, last.event.Err, errDown)
	})
}

func sameKey(*ladder.Delivery) string { return "clinic" }

func TestDeferralAfterTheDeadlineFailsAtOnce(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		p := consumeWith(b, ladder.ConsumerConfig{Key: sameKey}, time.Minute, ladder.UnavailableFor(errDown, 30*time.Minute))
		publish(t, b, "work", 0, "first")
		publishWithin(t, b, time.Second, 10*time.Minute)
		publishWithin(t, b, time.Second, time.Hour)
		b.Drain()
		assert.Equal(t, 2, p.succeeded)
		failed := b.Failed("work")
		require.Len(t, failed, 1)
		assert.Equal(t, time.Second, failed[0].Failure.Last.Sub(p.start))
		assert.Equal(t, "clinic", failed[0].Failure.Key)
		assert.Contains(t, failed[0].Failure.Reason, "ladder: message is too old: its next attempt would come after its deadline")
	})
}

func TestRandomDeferralCostsNoMessageItsDeadline(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		p := consumeWith(b, ladder.ConsumerConfig{Key: sameKey}, time.Second, ladder.UnavailableFor(errDown, time.Minute))
		for range 100 {
			publishWithin(t, b, 0, 63*time.Second)
		}
		b.Drain()
		assert.Equal(t, 100, p.succeeded)
	})
}

func TestDeadlineEndsTheWaitForARateLimitOrAnOutage(t *testing.T) {
	t.Parallel()
	rate := ladder.Rate{Messages: 1, Per: time.Minute}
	for _, config := range []ladder.ConsumerConfig{{}, {Key: sameKey}, {RateLimit: rate}, {RateLimit: rate, Key: sameKey}} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			t.Helper()
			p := consumeWith(b, config, time.Hour, ladder.Unavailable(errDown))
			for range 20 {
				publishWithin(t, b, 0, 10*time.Minute)
			}
			b.Drain()
			assert.Less(t, slices.Max(p.calls), 10*time.Minute)
			require.Len(t, b.Failed("work"), 20)
			for _, d := range b.Failed("work") {
				assert.Contains(t, d.Failure.Reason, ladder.ErrTooOld.Error())
			}
		})
	}
}

func TestConsumerOfTheFailedQueueIgnoresTheDeadline(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		p := consumeWith(b, ladder.ConsumerConfig{}, 0, nil)
		var deadlines []time.Duration
		b.Consume(quietConfig("work.failed"), func(_ context.Context, d *ladder.Delivery) error {
			deadlines = append(deadlines, d.Expires.Sub(p.start))
			return errDown
		})
		publishWithin(t, b, time.Minute, time.Second)
		b.Drain()
		assert.Equal(t, seconds(1, 1), deadlines)
	})
}

func TestDeadLetteringEndsTheDeadlineOnlyInAFailedQueue(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		from, to  string
		hasFailed bool
		handled   int
	}{
		{from: "work", to: "work.overflow"},
		{from: "work", to: "payment.failed"},
		{from: "work", to: "work.failed", handled: 2},
		{from: "work.failed", to: "archive", hasFailed: true, handled: 2},
	} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			t.Helper()
			r := newRecorder()
			r.failures = 1
			b.Consume(quietConfig(c.to), r.handle)
			headers := amqp.Table{
				ladder.HeaderDeadline: time.Now().UnixMilli(),
				"x-death":             []any{amqp.Table{"queue": c.from, "reason": "maxlen"}},
			}
			if c.hasFailed {
				headers["ladder-expiry-applies"] = false
			}
			b.EnqueueFrom(c.to, "dead", "work", amqp.Publishing{Headers: headers})
			b.Drain()
			assert.Len(t, r.seen, c.handled, c.to)
		})
	}
}

func TestHandlersCopyHasNoDeadline(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		deadline := time.Now().Add(time.Hour)
		b.Consume(quietConfig("work"), func(_ context.Context, d *ladder.Delivery) error {
			assert.WithinDuration(t, deadline, d.Expires, 0)
			b.Enqueue("next", d.Publishing())
			b.Enqueue("next", amqp.Publishing{Headers: d.Headers})
			return errDown
		})
		copies := 0
		b.Consume(quietConfig("next"), func(_ context.Context, d *ladder.Delivery) error {
			copies++
			assert.Zero(t, d.Expires)
			return nil
		})
		publishWithin(t, b, 0, time.Hour)
		b.Drain()
		assert.Equal(t, 4, copies)
	})
}

func TestSlackEndsBeforeTheDeadline(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Slack: 0.5})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		p := consumeWith(b, ladder.ConsumerConfig{Retry: ladder.FixedSteps{1000 * time.Second}}, time.Second, errDown)
		publishWithin(t, b, 0, 1010*time.Second)
		publishWithin(t, b, 1000*time.Second, 1010*time.Second)
		b.Drain()
		assert.Equal(t, 2, p.succeeded)
	})
}

func TestDeadlineHoldsForAMessageToAnExchange(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		p := consumeWith(b, ladder.ConsumerConfig{}, 0, nil)
		b.BindExchange("work", "events")
		events := b.PublisherWith(ladder.PublisherConfig{Exchange: "events"})
		require.NoError(t, events.PublishDelayed(t.Context(), "due", time.Minute, amqp.Publishing{}, ladder.WithDeadline(p.start)))
		b.Drain()
		require.Len(t, b.Failed("work"), 1)
		assert.WithinDuration(t, p.start, b.Failed("work")[0].Expires, 0)
	})
}

func TestEarlierOfDeadlineAndExpirationCounts(t *testing.T) {
	t.Parallel()
	for _, limit := range []time.Duration{45 * time.Second, time.Hour} {
		run(t, func(t *testing.T, b *laddertest.Broker) {
			t.Helper()
			p := consumeWith(b, ladder.ConsumerConfig{}, time.Hour, ladder.RetryAfter(40*time.Second))
			b.Enqueue("work", amqp.Publishing{Expiration: "60000", Headers: amqp.Table{ladder.HeaderDeadline: p.start.Add(limit).UnixMilli()}})
			b.Drain()
			assert.Equal(t, seconds(0, 40), p.calls)
			require.Len(t, b.Failed("work"), 1)
			assert.Equal(t, min(limit, time.Minute), b.Failed("work")[0].Expires.Sub(p.start))
		})
	}
}
