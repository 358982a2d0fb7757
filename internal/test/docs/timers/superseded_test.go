package timers

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/timer"
)

// lastDigest is the start time of the customer's last successful digest.
func canSkip(d *ladder.Delivery, lastDigest time.Time) bool {
	due, _ := timer.DueTime(d)
	return timer.Superseded(d) && lastDigest.After(due)
}

// Three weekly runs wait in the queue. The first is superseded too, but no digest was made yet.
func TestDigestsAreMadeInASlowQueue(t *testing.T) {
	t.Parallel()
	inMemory(t, func(t *testing.T, b *laddertest.Broker, timers *timer.Timers) {
		t.Helper()
		b.Bind("digests", "digest")
		_, err := timers.Repeat(t.Context(), nil, timer.Recurring{Destination: "digest", Key: "ann", Cron: "30 8 * * MON"})
		require.NoError(t, err)
		b.Advance(21 * 24 * time.Hour)

		var lastDigest time.Time
		var skipped []bool
		b.Consume(ladder.ConsumerConfig{Queue: "digests"}, func(_ context.Context, d *ladder.Delivery) error {
			skip := canSkip(d, lastDigest)
			skipped = append(skipped, skip)
			if !skip {
				lastDigest = time.Now()
			}
			return nil
		})
		b.Advance(time.Second)
		assert.Equal(t, []bool{false, true, false}, skipped)
	})
}
