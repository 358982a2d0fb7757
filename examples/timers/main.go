// Command timers gives three customers a trial, and reminds them 20 seconds before it ends.
package main

import (
	"cmp"
	"context"
	"errors"
	"log"
	"os"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/timer"
)

// docs: begin
const notice = 20 * time.Second // the time between the reminder and the end of the trial

type service struct {
	pool   *pgxpool.Pool
	timers *timer.Timers
}

// setEnd stores when a trial ends, and schedules a reminder for some time before that.
func (s *service) setEnd(ctx context.Context, customer string, end time.Time) error {
	return pgx.BeginFunc(ctx, s.pool, func(tx pgx.Tx) error {
		const store = `INSERT INTO trials VALUES ($1, $2) ON CONFLICT (customer) DO UPDATE SET ends = $2`
		if _, err := tx.Exec(ctx, store, customer, end); err != nil {
			return err
		}
		_, err := s.timers.Schedule(ctx, tx, timer.Timer{
			Destination: "trial.reminder", Key: customer, At: end.Add(-notice), Body: []byte(customer),
		})
		return err
	})
}

// docs: end

// buy ends a trial and cancels its reminder.
func (s *service) buy(ctx context.Context, customer string) error {
	return pgx.BeginFunc(ctx, s.pool, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, `DELETE FROM trials WHERE customer = $1`, customer); err != nil {
			return err
		}
		_, err := s.timers.Cancel(ctx, tx, "trial.reminder", customer)
		return err
	})
}

// docs: begin

// remind adds one to the mails of a trial that is about to end. It ignores a duplicate message.
func (s *service) remind(ctx context.Context, d *ladder.Delivery) error {
	return pgx.BeginFunc(ctx, s.pool, func(tx pgx.Tx) error {
		if first, err := s.timers.FirstTime(ctx, tx, d.Queue, d.MessageId); err != nil || !first {
			return err
		}
		const count = `UPDATE trials SET mails = mails + 1 WHERE customer = $1 AND ends <= now() + $2`
		counted, err := tx.Exec(ctx, count, string(d.Body), notice)
		if err == nil {
			log.Printf("reminder for %s: %d mail", d.Body, counted.RowsAffected())
		}
		return err
	})
}

// docs: end

func main() {
	rabbit := cmp.Or(os.Getenv("LADDER_AMQP_URL"), "amqp://guest:guest@localhost:5672/")
	database := cmp.Or(os.Getenv("LADDER_DATABASE"), "postgres://postgres:postgres@localhost:5432/postgres")
	if err := run(context.Background(), rabbit, database, notice+5*time.Second); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, rabbitURL, databaseURL string, trial time.Duration) error {
	pool, err := pgxpool.New(ctx, databaseURL)
	if err != nil {
		return err
	}
	defer pool.Close()
	timers, timersErr := timer.New(timer.Config{})
	l, ladderErr := ladder.New(ladder.Config{Journal: true})
	if err := errors.Join(timersErr, ladderErr); err != nil {
		return err
	}
	_, err = pool.Exec(ctx, `CREATE TABLE IF NOT EXISTS trials (customer text PRIMARY KEY, ends timestamptz, mails int DEFAULT 0)`)
	if err := errors.Join(err, timers.Migrate(ctx, pool)); err != nil {
		return err
	}
	s := &service{pool, timers}
	end := time.Now().Add(trial)
	// Ann buys, Ben gets more time, and Cleo does nothing.
	if err := errors.Join(s.setEnd(ctx, "ann", end), s.setEnd(ctx, "ben", end), s.setEnd(ctx, "cleo", end),
		s.buy(ctx, "ann"), s.setEnd(ctx, "ben", end.Add(notice/2))); err != nil {
		return err
	}
	rabbit := &ladder.Connection{URLs: []string{rabbitURL}}
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: rabbit, Queue: "mailer", Destinations: []string{"trial.reminder"}})
	if err != nil {
		return err
	}
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
	if err != nil {
		return err
	}
	relay, err := timers.NewRelay(pool, publisher, timer.RelayConfig{})
	if err != nil {
		return err
	}
	return ladder.Run(ctx, publisher, consumer.With(s.remind), ladder.Task(relay.Run))
}
