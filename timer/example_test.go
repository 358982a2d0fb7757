package timer_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/timer"
)

// Schedule a reminder, and cancel it by its key. Timers are sent only while a [timer.Relay] runs.
func Example() {
	ctx := context.Background()
	pool, err := pgxpool.New(ctx, os.Getenv("LADDER_DATABASE"))
	if err != nil {
		panic(err)
	}
	defer pool.Close()
	timers, err := timer.New(timer.Config{})
	if err != nil {
		panic(err)
	}
	if err := timers.Migrate(ctx, pool); err != nil {
		panic(err)
	}

	_, err = timers.Schedule(ctx, pool, timer.Timer{
		Destination: "reminders", Key: "trial-ending:42", Delay: 72 * time.Hour, Body: []byte("42"),
	})
	if err != nil {
		panic(err)
	}

	// The customer has paid, and no longer needs the reminder.
	verdict, err := timers.Cancel(ctx, pool, "reminders", "trial-ending:42")
	if err != nil {
		panic(err)
	}
	fmt.Println(verdict) // "cancelled" means that the message will never be sent
}

// An order and its timer commit together, or not at all. The table "orders" is your own.
func ExampleTimers_Schedule_transaction() {
	ctx := context.Background()
	pool, err := pgxpool.New(ctx, os.Getenv("LADDER_DATABASE"))
	if err != nil {
		panic(err)
	}
	defer pool.Close()
	timers, err := timer.New(timer.Config{})
	if err != nil {
		panic(err)
	}
	if err := timers.Migrate(ctx, pool); err != nil {
		panic(err)
	}

	err = pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "INSERT INTO orders (id) VALUES ($1)", 42); err != nil {
			return err
		}
		_, err := timers.Schedule(ctx, tx, timer.Timer{
			Destination: "order.expired", Key: "order:42", Delay: 30 * time.Minute, Body: []byte("42"),
		})
		return err
	})
	if err != nil {
		panic(err)
	}
}

// Timers are sent only while a relay runs. This service runs a relay and a consumer until it gets
// SIGINT or SIGTERM.
func ExampleRelay() {
	ctx := context.Background()
	pool, err := pgxpool.New(ctx, os.Getenv("LADDER_DATABASE"))
	if err != nil {
		panic(err)
	}
	defer pool.Close()
	timers, err := timer.New(timer.Config{})
	if err != nil {
		panic(err)
	}
	if err := timers.Migrate(ctx, pool); err != nil {
		panic(err)
	}

	l, err := ladder.New(ladder.Config{})
	if err != nil {
		panic(err)
	}
	rabbit := &ladder.Connection{URLs: []string{os.Getenv("LADDER_AMQP_URL")}}
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
	if err != nil {
		panic(err)
	}
	relay, err := timers.NewRelay(pool, publisher, timer.RelayConfig{})
	if err != nil {
		panic(err)
	}
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
		Connection: rabbit, Queue: "mailer", Destinations: []string{"reminders"},
	})
	if err != nil {
		panic(err)
	}
	remind := func(_ context.Context, d *ladder.Delivery) error {
		fmt.Printf("reminding customer %s\n", d.Body)
		return nil
	}

	// Run starts the relay after the consumer has bound its queue, and closes the publisher last.
	if err := ladder.Run(ctx, publisher, consumer.With(remind), ladder.Task(relay.Run)); err != nil {
		panic(err)
	}
}

// Send a message every Monday at 08:30, Berlin time. A program can make this call at each start,
// because storing the same schedule again changes nothing.
func ExampleTimers_Repeat() {
	ctx := context.Background()
	pool, err := pgxpool.New(ctx, os.Getenv("LADDER_DATABASE"))
	if err != nil {
		panic(err)
	}
	defer pool.Close()
	timers, err := timer.New(timer.Config{})
	if err != nil {
		panic(err)
	}
	if err := timers.Migrate(ctx, pool); err != nil {
		panic(err)
	}

	_, err = timers.Repeat(ctx, pool, timer.Recurring{
		Destination: "digest", Key: "customer:42", Body: []byte("42"),
		Cron: "30 8 * * MON", Zone: "Europe/Berlin",
	})
	if err != nil {
		panic(err)
	}
}

func ExampleRecurring_NextRuns() {
	payday := timer.Recurring{Cron: "0 9 LW * *", Zone: "Europe/Berlin"}
	runs, err := payday.NextRuns(time.Date(2027, time.January, 1, 0, 0, 0, 0, time.UTC), 3)
	if err != nil {
		log.Fatal(err)
	}
	for _, run := range runs {
		fmt.Println(run.Format("Mon 2 Jan 15:04 MST"))
	}
	// Output:
	// Fri 29 Jan 09:00 CET
	// Fri 26 Feb 09:00 CET
	// Wed 31 Mar 09:00 CEST
}
