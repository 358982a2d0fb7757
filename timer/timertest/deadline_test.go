package timertest_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/timer"
	"github.com/rabbitladder/ladder/timer/timertest"
)

func TestOnlyATimerThatIsScheduledPastItsDeadlineFails(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
		timers := timertest.New(t, b, timer.Config{})
		var handled []string
		b.Consume(ladder.ConsumerConfig{Queue: "texts", Destinations: []string{"reminder"}}, func(_ context.Context, d *ladder.Delivery) error {
			handled = append(handled, d.TimerKey)
			return nil
		})
		begins := time.Now().Add(2 * time.Hour)
		_, err := timers.ScheduleMany(t.Context(), nil, []timer.Timer{
			{Destination: "reminder", Key: "7:late", At: begins, Deadline: begins},
			{Destination: "reminder", Key: "7:punctual", Delay: time.Hour, Deadline: begins},
		})
		require.NoError(t, err)
		_, err = timers.Move(t.Context(), nil, "reminder", "7:punctual", begins)
		require.ErrorIs(t, err, ladder.ErrInvalidMessage)
		_, err = timers.MoveAll(t.Context(), nil, "reminder", "7:", time.Hour)
		require.ErrorContains(t, err, `"7:punctual"`)
		changes, err := timers.MoveAll(t.Context(), nil, "reminder", "7:", time.Minute)
		require.NoError(t, err)
		require.Equal(t, 2, changes.Changed)
		b.Drain()

		require.Equal(t, []string{"7:punctual"}, handled)
		failed := b.Failed("texts")
		require.Len(t, failed, 1)
		require.Equal(t, "7:late", failed[0].TimerKey)
		require.Contains(t, failed[0].Failure.Reason, ladder.ErrTooOld.Error())
	})
}
