package main

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/timer"
	"github.com/rabbitladder/ladder/timer/timertest"
)

func TestEachDayIsChargedByOneRun(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	date := func(month time.Month, day int) time.Time { return time.Date(2000, month, day, 0, 0, 0, 0, time.UTC) }
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
		timers := timertest.New(t, b, timer.Config{})
		var charged []time.Time
		var duplicates, empty int
		runs := map[time.Time]string{}
		config := ladder.ConsumerConfig{Queue: "bills", Destinations: []string{"bill"}, Retry: ladder.FixedSteps{40 * day}}
		b.Consume(config, func(ctx context.Context, d *ladder.Delivery) error {
			if from, until, _ := timer.Span(d); from.Equal(until) {
				empty++
			}
			return bill(func(_ context.Context, day time.Time) error {
				if day.Equal(date(time.January, 20)) && d.Attempt == 1 {
					return errors.New("the bank is away") // the next run overtakes this one
				}
				if run, again := runs[day]; again {
					require.Equal(t, run, d.MessageId, "two runs cover %v", day)
					duplicates++
					return nil
				}
				runs[day], charged = d.MessageId, append(charged, day)
				return nil
			})(ctx, d)
		})
		changeOn := func(at time.Time, cron, zone string) {
			b.Advance(time.Until(at))
			_, err := timers.Repeat(t.Context(), nil, timer.Recurring{Destination: "bill", Key: "all", Cron: cron, Zone: zone})
			require.NoError(t, err)
		}

		changeOn(date(time.January, 1), "0 0 15 * *", "UTC")
		changeOn(date(time.March, 10), "0 0 1 * *", "UTC")
		changeOn(date(time.April, 10), "0 9 * * MON", "Asia/Tokyo") // April is covered
		b.LoseAcks(5)
		b.Advance(30 * day)
		time.Sleep(70 * day) // an outage
		changeOn(date(time.August, 10), "0 0 1 * *", "America/New_York")
		b.Advance(time.Until(date(time.September, 2)))

		var want []time.Time
		for d := date(time.January, 15); !d.After(date(time.October, 1)); d = d.Add(day) {
			want = append(want, d)
		}
		require.Equal(t, want, slices.SortedFunc(slices.Values(charged), time.Time.Compare))
		require.NotEqual(t, want, charged, "no run came out of order")
		require.Positive(t, duplicates)
		require.Positive(t, empty)
	})
}
