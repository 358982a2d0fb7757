package laddertest_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// A limitedQueue records when the handler is called for each customer.
type limitedQueue struct {
	*laddertest.Broker

	t      *testing.T
	starts map[string][]time.Duration
	result func(*ladder.Delivery) error
}

func withLimits(t *testing.T, config ladder.ConsumerConfig, test func(*testing.T, *limitedQueue)) {
	t.Helper()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		q := &limitedQueue{Broker: b, t: t, starts: map[string][]time.Duration{}}
		q.result = func(*ladder.Delivery) error { return nil }
		config.Connection = &ladder.Connection{Logger: slog.New(slog.DiscardHandler)}
		config.Queue = "work"
		config.Destinations = []string{"work"}
		config.Key = func(d *ladder.Delivery) string { return d.Type }
		began := time.Now()
		b.Consume(config, func(_ context.Context, d *ladder.Delivery) error {
			q.starts[d.Type] = append(q.starts[d.Type], time.Since(began))
			return q.result(d)
		})
		test(t, q)
	})
}

func (q *limitedQueue) send(customer string, count int) {
	q.t.Helper()
	for range count {
		require.NoError(q.t, q.Publisher().Publish(q.t.Context(), "work", amqp.Publishing{Type: customer}))
	}
}

func always(limit ladder.Limit) func(string) ladder.Limit {
	return func(string) ladder.Limit { return limit }
}

func oneIn(period time.Duration) ladder.Limit {
	return ladder.Limit{Rate: ladder.Rate{Messages: 1, Per: period}}
}

func multiplesOf(interval time.Duration, count int) (times []time.Duration) {
	for i := range count {
		times = append(times, time.Duration(i)*interval)
	}
	return times
}

func TestEachKeyKeepsToItsOwnRate(t *testing.T) {
	t.Parallel()
	limits := map[string]ladder.Limit{
		"quick": {Rate: ladder.Rate{Messages: 5}, Concurrency: 2},
		"slow":  oneIn(time.Hour),
	}
	config := ladder.ConsumerConfig{KeyLimit: func(key string) ladder.Limit { return limits[key] }}
	withLimits(t, config, func(t *testing.T, q *limitedQueue) {
		t.Helper()
		q.result = func(d *ladder.Delivery) error {
			assert.Equal(t, 1, d.Attempt)
			return nil
		}
		q.send("quick", 500)
		q.send("slow", 30)
		q.send("free", 100)
		q.Drain()
		assert.Equal(t, multiplesOf(200*time.Millisecond, 500), q.starts["quick"])
		assert.Equal(t, multiplesOf(time.Hour, 30), q.starts["slow"])
		assert.Equal(t, multiplesOf(0, 100), q.starts["free"])
	})
}

func TestRetriesCountTowardsAKeysRate(t *testing.T) {
	t.Parallel()
	withLimits(t, ladder.ConsumerConfig{KeyLimit: always(oneIn(time.Hour))}, func(t *testing.T, q *limitedQueue) {
		t.Helper()
		q.result = func(*ladder.Delivery) error { return errors.New("refused") }
		q.send("acme", 1)
		q.Drain()
		assert.Equal(t, multiplesOf(time.Hour, 10), q.starts["acme"])
	})
}

func TestWaitForALimitCountsTowardsMaxAge(t *testing.T) {
	t.Parallel()
	config := ladder.ConsumerConfig{KeyLimit: always(oneIn(time.Minute)), MaxAge: 10*time.Minute + 30*time.Second}
	withLimits(t, config, func(t *testing.T, q *limitedQueue) {
		t.Helper()
		q.send("acme", 20)
		q.Advance(config.MaxAge + time.Second)
		assert.Len(t, q.starts["acme"], 11)
		failed := q.Failed("work")
		require.Len(t, failed, 9)
		assert.Contains(t, failed[0].Failure.Reason, "too old")
	})
}

func TestMessagesOfALimitedKeyMeetTheirDeadlineIfTheRateAllows(t *testing.T) {
	t.Parallel()
	withLimits(t, ladder.ConsumerConfig{KeyLimit: always(oneIn(time.Second))}, func(t *testing.T, q *limitedQueue) {
		t.Helper()
		deadline := ladder.WithDeadline(time.Now().Add(100 * time.Second))
		for range 120 {
			require.NoError(t, q.Publisher().Publish(t.Context(), "work", amqp.Publishing{Type: "acme"}, deadline))
		}
		q.Drain()
		assert.InDelta(t, 99, len(q.starts["acme"]), 1)
		assert.Len(t, q.Failed("work"), 120-len(q.starts["acme"]))
	})
}

func TestKeyLimitWorksBesideARateLimit(t *testing.T) {
	t.Parallel()
	config := ladder.ConsumerConfig{KeyLimit: always(oneIn(time.Second)), RateLimit: ladder.Rate{Messages: 10}}
	withLimits(t, config, func(t *testing.T, q *limitedQueue) {
		t.Helper()
		for i := range 3 {
			q.send(fmt.Sprint(i), 100)
		}
		q.Drain()
		for _, starts := range q.starts {
			require.Len(t, starts, 100)
			for i := 1; i < len(starts); i++ {
				assert.GreaterOrEqual(t, starts[i]-starts[i-1], time.Second)
			}
			assert.Less(t, starts[99], 111*time.Second)
		}
	})
}

func TestBadLimitIsAFailedAttempt(t *testing.T) {
	t.Parallel()
	for reason, keyLimit := range map[string]func(string) ladder.Limit{
		"Limit.Rate.Messages": always(ladder.Limit{Rate: ladder.Rate{Messages: -1}}),
		"Limit.Rate.Per":      always(oneIn(60)),
		"Limit.Concurrency":   always(ladder.Limit{Concurrency: -1}),
		"no such merchant":    func(string) ladder.Limit { panic("no such merchant") },
	} {
		withLimits(t, ladder.ConsumerConfig{KeyLimit: keyLimit}, func(t *testing.T, q *limitedQueue) {
			t.Helper()
			q.send("acme", 1)
			q.Drain()
			assert.Empty(t, q.starts)
			failed := q.Failed("work")
			require.Len(t, failed, 1)
			assert.Equal(t, 10, failed[0].Attempt)
			assert.Equal(t, "acme", failed[0].Failure.Key)
			assert.Regexp(t, "ConsumerConfig.KeyLimit: .*"+reason, failed[0].Failure.Reason)
		})
	}
}
