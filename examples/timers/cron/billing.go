package main

import (
	"context"
	"errors"
	"log"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/timer"
)

// startBilling schedules a run for the 15th of each month. Its key lacks the prefix "job:", so that
// an old replica with another list of jobs cannot end the schedule. An old replica that restarts
// can still bring back its own Cron, so in production, call this function from a deployment step.
func startBilling(ctx context.Context, timers *timer.Timers, db timer.DB) error {
	_, err := timers.Repeat(ctx, db, timer.Recurring{Destination: "bill", Key: "monthly", Cron: "0 0 15 * *"})
	return err
}

// bill charges in advance for each day that begins in a run's span. The days are those of UTC, so
// that they stay the same if Zone changes. charge must ignore a day that it has charged before.
func bill(charge func(ctx context.Context, day time.Time) error) ladder.Handler {
	const length = 24 * time.Hour
	return func(ctx context.Context, d *ladder.Delivery) error {
		from, until, ok := timer.Span(d)
		if !ok {
			return ladder.Permanent(errors.New("the message is not a run"))
		}
		first := from.UTC().Add(length - 1).Truncate(length)
		for day := first; day.Before(until); day = day.Add(length) {
			if err := charge(ctx, day); err != nil {
				return err
			}
		}
		return nil
	}
}

// A ledger has a unique row for each day that was charged.
type ledger struct{ pool *pgxpool.Pool }

func (l ledger) create(ctx context.Context) error {
	_, err := l.pool.Exec(ctx, `CREATE TABLE IF NOT EXISTS charged (day date PRIMARY KEY)`)
	return err
}

func (l ledger) charge(ctx context.Context, day time.Time) error {
	added, err := l.pool.Exec(ctx, `INSERT INTO charged VALUES ($1) ON CONFLICT DO NOTHING`, day)
	if added.RowsAffected() > 0 {
		log.Printf("charged for %s", day.Format(time.DateOnly))
	}
	return err
}
