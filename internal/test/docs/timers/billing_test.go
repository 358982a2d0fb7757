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

// startBilling schedules a run for the first day of each month, at midnight UTC.
func startBilling(ctx context.Context, timers *timer.Timers, db timer.DB, customer string) error {
	_, err := timers.Repeat(ctx, db, timer.Recurring{
		Destination: "invoice", Key: customer, Cron: "@monthly", Body: []byte(customer),
	})
	return err
}

// endBilling ends the schedule. db can be the transaction that ends the subscription.
func endBilling(ctx context.Context, timers *timer.Timers, db timer.DB, customer string) error {
	_, err := timers.EndRepeat(ctx, db, "invoice", customer)
	return err
}

// docs: begin

// invoice charges in advance for each month in a run's span.
func invoice(charge func(ctx context.Context, customer string, month time.Time) error) ladder.Handler {
	return func(ctx context.Context, d *ladder.Delivery) error {
		from, until, ok := timer.Span(d)
		if !ok {
			return ladder.Permanent(errors.New("the message is not a run"))
		}
		for month := from; month.Before(until); month = month.AddDate(0, 1, 0) {
			if err := charge(ctx, string(d.Body), month); err != nil {
				return err
			}
		}
		return nil
	}
}

// docs: end

func TestMissedMonthsAreCharged(t *testing.T) {
	t.Parallel()
	inMemory(t, func(t *testing.T, b *laddertest.Broker, timers *timer.Timers) {
		t.Helper()
		until15th := func(month time.Month) time.Duration {
			return time.Until(time.Date(2000, month, 15, 0, 0, 0, 0, time.UTC))
		}
		var calls []string
		refused := false
		config := ladder.ConsumerConfig{Queue: "invoices", Destinations: []string{"invoice"}}
		b.Consume(config, invoice(func(_ context.Context, customer string, month time.Time) error {
			if month.Month() == time.April && !refused {
				refused = true
				return errors.New("the bank is down")
			}
			calls = append(calls, customer+month.Format(" Jan 2"))
			return nil
		}))

		b.Advance(until15th(time.January))
		require.NoError(t, startBilling(t.Context(), timers, nil, "ann"))
		b.Advance(until15th(time.February))
		time.Sleep(until15th(time.May)) // an outage
		b.Advance(until15th(time.June))
		require.NoError(t, endBilling(t.Context(), timers, nil, "ann"))
		b.Enqueue("invoices", amqp.Publishing{Body: []byte("no run")})
		b.Advance(until15th(time.August))

		// The retry after the failure in April begins with March again.
		assert.Equal(t, []string{"ann Feb 1", "ann Mar 1", "ann Mar 1", "ann Apr 1", "ann May 1", "ann Jun 1"}, calls)
		assert.Len(t, b.Failed("invoices"), 1)
	})
}

func TestOnlyEndRepeatEndsTheBilling(t *testing.T) {
	t.Parallel()
	pool, timers := database(t, "")
	for _, customer := range []string{"shop-1", "shop-10"} {
		require.NoError(t, startBilling(t.Context(), timers, pool, customer))
	}
	const billed = `SELECT key FROM recurring ORDER BY key`

	verdict, err := timers.Cancel(t.Context(), pool, "invoice", "shop-1")
	require.NoError(t, err)
	assert.Equal(t, timer.Absent, verdict)
	changes, err := timers.CancelAll(t.Context(), pool, "invoice", "shop-")
	require.NoError(t, err)
	assert.Zero(t, changes)
	assert.Equal(t, []string{"shop-1", "shop-10"}, column(t, pool, billed))

	require.NoError(t, endBilling(t.Context(), timers, pool, "shop-1"))
	assert.Equal(t, []string{"shop-10"}, column(t, pool, billed))
}
