package timers

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/timer"
)

// endAfter reports whether a run was due after end, and if so, ends its schedule. It follows
// "End a schedule after a date" in docs/reference/schedules.md.
func endAfter(ctx context.Context, timers *timer.Timers, db timer.DB, d *ladder.Delivery, end time.Time) (bool, error) {
	if due, _ := timer.DueTime(d); !due.After(end) {
		return false, nil
	}
	key, _ := d.Headers["recurring-key"].(string)
	_, err := timers.EndRepeat(ctx, db, d.Destination, key)
	return true, err
}

// Each run fails once, so the run that ends the schedule is a retry.
func TestAScheduleEndsAfterItsDate(t *testing.T) {
	t.Parallel()
	inMemory(t, func(t *testing.T, b *laddertest.Broker, timers *timer.Timers) {
		t.Helper()
		end := time.Date(2000, time.January, 3, 9, 0, 0, 0, time.UTC)
		var worked, skipped []int
		config := ladder.ConsumerConfig{Queue: "lessons", Destinations: []string{"lesson"}}
		b.Consume(config, func(ctx context.Context, d *ladder.Delivery) error {
			if d.Attempt == 1 {
				return errors.New("the database is down")
			}
			today := time.Now().UTC().Day()
			if over, err := endAfter(ctx, timers, nil, d, end); over {
				skipped = append(skipped, today)
				return err
			}
			worked = append(worked, today)
			return nil
		})
		_, err := timers.Repeat(t.Context(), nil, timer.Recurring{Destination: "lesson", Key: "ann", Cron: "0 9 * * *"})
		require.NoError(t, err)

		b.Advance(10 * 24 * time.Hour)
		assert.Equal(t, []int{1, 2, 3}, worked)
		assert.Equal(t, []int{4}, skipped)
	})
}
