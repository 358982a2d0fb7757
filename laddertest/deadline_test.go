package laddertest_test

import (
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
		want := []time.Time{
			now.Add(time.Hour), now.Add(time.Minute), now.Add(time.Hour), now.Add(time.Hour),
			{}, now.Add(time.Minute), now.Add(2 * time.Hour), {},
		}
		require.Len(t, b.Parked(), len(want))
		for i, d := range b.Parked() {
			assert.WithinDuration(t, want[i], d.Expires, 0, i)
			assert.WithinDuration(t, want[i], b.Published()[i].Deadline, 0, i)
		}
	})
}
