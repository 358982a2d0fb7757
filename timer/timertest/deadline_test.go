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

func TestTimerThatIsMovedPastItsDeadlineFailsWithItsKey(t *testing.T) {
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
		for _, key := range []string{"punctual", "late"} {
			_, err := timers.Schedule(t.Context(), nil, timer.Timer{Destination: "reminder", Key: key, Delay: time.Hour, Deadline: begins})
			require.NoError(t, err)
		}
		_, err := timers.Move(t.Context(), nil, "reminder", "late", begins)
		require.NoError(t, err)
		b.Drain()

		require.Equal(t, []string{"punctual"}, handled)
		failed := b.Failed("texts")
		require.Len(t, failed, 1)
		require.Equal(t, "late", failed[0].TimerKey)
		require.Contains(t, failed[0].Failure.Reason, ladder.ErrTooOld.Error())
	})
}
