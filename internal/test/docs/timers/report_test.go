package timers

import (
	"context"
	"errors"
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
// A retry can call report again with the same date.
func daily(report func(ctx context.Context, date string) error) ladder.Handler {
	return func(ctx context.Context, d *ladder.Delivery) error {
		from, until, ok := timer.Span(d)
		if !ok {
			return ladder.Permanent(errors.New("the message is not a run"))
		}
		for day := from; day.Before(until); day = day.AddDate(0, 0, 1) {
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
