package timers

import (
	"context"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/timer"
)

// docs: begin

// daily handles the runs of the schedule "0 6 * * *". It reports on each day that has ended.
// It can call report again with the same date, as in a retry.
func daily(report func(ctx context.Context, date string) error) ladder.Handler {
	return func(ctx context.Context, d *ladder.Delivery) error {
		from, until, ok := timer.Span(d)
		if !ok { // not a run, but a message that names a day
			date := string(d.Body)
			if _, err := time.Parse(time.DateOnly, date); err != nil {
				return ladder.Permanent(err)
			}
			return report(ctx, date)
		}
		// Count the days in UTC, because a local clock can skip midnight.
		first := time.Date(from.Year(), from.Month(), from.Day(), 0, 0, 0, 0, time.UTC)
		if from.Equal(until) { // an extra run has an empty span
			yesterday := first.AddDate(0, 0, -1)
			return report(ctx, yesterday.Format(time.DateOnly))
		}
		end := until.Format(time.DateOnly) // compare dates, in case you change the hour
		for day := first; day.Format(time.DateOnly) < end; day = day.AddDate(0, 0, 1) {
			dayBefore := day.AddDate(0, 0, -1)
			if err := report(ctx, dayBefore.Format(time.DateOnly)); err != nil {
				return err
			}
		}
		return nil
	}
}

// docs: end

// Berlin's clocks change on 26 March 2000, during the outage.
func TestEachPastDayIsReportedOnce(t *testing.T) {
	t.Parallel()
	inMemory(t, func(t *testing.T, b *laddertest.Broker, timers *timer.Timers) {
		t.Helper()
		untilNoon := func(day int) time.Duration {
			return time.Until(time.Date(2000, time.March, day, 12, 0, 0, 0, time.UTC))
		}
		var dates []string
		config := ladder.ConsumerConfig{Queue: "reports", Destinations: []string{"report"}}
		b.Consume(config, daily(func(_ context.Context, date string) error {
			dates = append(dates, date)
			return nil
		}))
		b.Advance(untilNoon(23))
		schedule := timer.Recurring{Destination: "report", Key: "sales", Cron: "0 6 * * *", Zone: "Europe/Berlin"}
		_, err := timers.Repeat(t.Context(), nil, schedule)
		require.NoError(t, err)

		b.Enqueue("reports", amqp.Publishing{Body: []byte("no run")})
		b.Advance(untilNoon(24))
		assert.Len(t, b.Failed("reports"), 1)
		assert.Equal(t, []string{"2000-03-23"}, dates)

		time.Sleep(untilNoon(27)) // an outage
		b.Advance(untilNoon(28))
		assert.Equal(t, []string{"2000-03-23", "2000-03-24", "2000-03-25", "2000-03-26", "2000-03-27"}, dates)
	})
}

func TestAnExtraRunReportsOnYesterdayAgain(t *testing.T) {
	t.Parallel()
	inMemory(t, func(t *testing.T, b *laddertest.Broker, timers *timer.Timers) {
		t.Helper()
		var dates []string
		config := ladder.ConsumerConfig{Queue: "reports", Destinations: []string{"report"}}
		b.Consume(config, daily(func(_ context.Context, date string) error {
			dates = append(dates, date)
			return nil
		}))
		schedule := timer.Recurring{Destination: "report", Key: "sales", Cron: "0 6 * * *", Zone: "America/Denver"}
		_, err := timers.Repeat(t.Context(), nil, schedule)
		require.NoError(t, err)
		b.Advance(27 * time.Hour) // until 20:00 on 1 January in Denver, and 2 January in UTC

		found, err := timers.RunNow(t.Context(), nil, "report", "sales")
		require.NoError(t, err)
		require.True(t, found)
		b.Advance(24 * time.Hour)
		assert.Equal(t, []string{"1999-12-31", "1999-12-31", "2000-01-01"}, dates)
	})
}

func TestAMessageWithADateReportsOnThatDay(t *testing.T) {
	t.Parallel()
	inMemory(t, func(t *testing.T, b *laddertest.Broker, timers *timer.Timers) {
		t.Helper()
		var dates []string
		config := ladder.ConsumerConfig{Queue: "reports", Destinations: []string{"report"}}
		b.Consume(config, daily(func(_ context.Context, date string) error {
			dates = append(dates, date)
			return nil
		}))
		_, err := timers.Repeat(t.Context(), nil, timer.Recurring{Destination: "report", Key: "sales", Cron: "0 6 * * *"})
		require.NoError(t, err)

		_, err = timers.Schedule(t.Context(), nil, timer.Timer{Destination: "report", Body: []byte("1999-12-24")})
		require.NoError(t, err)
		b.Advance(24 * time.Hour)
		assert.Equal(t, []string{"1999-12-24", "1999-12-31"}, dates)
	})
}

// The last span under the old time ends at 7:00 on the next day, so it is longer than a day.
func TestNoDayIsReportedEarlyAfterTheHourHasChanged(t *testing.T) {
	t.Parallel()
	inMemory(t, func(t *testing.T, b *laddertest.Broker, timers *timer.Timers) {
		t.Helper()
		var dates []string
		config := ladder.ConsumerConfig{Queue: "reports", Destinations: []string{"report"}}
		b.Consume(config, daily(func(_ context.Context, date string) error {
			assert.Less(t, date, time.Now().UTC().Format(time.DateOnly))
			dates = append(dates, date)
			return nil
		}))
		for _, cron := range []string{"0 6 * * *", "0 7 * * *", "0 5 * * *"} {
			_, err := timers.Repeat(t.Context(), nil, timer.Recurring{Destination: "report", Key: "sales", Cron: cron})
			require.NoError(t, err)
			b.Advance(2 * 24 * time.Hour)
		}
		want := []string{"1999-12-31", "2000-01-01", "2000-01-02", "2000-01-03", "2000-01-04", "2000-01-05"}
		assert.Equal(t, want, dates)
	})
}

// Santiago's clocks skip the midnight with which 15 October 2000 begins.
func TestEachDayIsReportedOnceIfTheClockSkipsMidnight(t *testing.T) {
	t.Parallel()
	inMemory(t, func(t *testing.T, b *laddertest.Broker, timers *timer.Timers) {
		t.Helper()
		var dates []string
		config := ladder.ConsumerConfig{Queue: "reports", Destinations: []string{"report"}}
		b.Consume(config, daily(func(_ context.Context, date string) error {
			dates = append(dates, date)
			return nil
		}))
		b.Advance(time.Until(time.Date(2000, time.October, 12, 12, 0, 0, 0, time.UTC)))
		schedule := timer.Recurring{Destination: "report", Key: "sales", Cron: "@daily", Zone: "America/Santiago"}
		_, err := timers.Repeat(t.Context(), nil, schedule)
		require.NoError(t, err)

		b.Advance(5 * 24 * time.Hour)
		assert.Equal(t, []string{"2000-10-12", "2000-10-13", "2000-10-14", "2000-10-15", "2000-10-16"}, dates)
	})
}
