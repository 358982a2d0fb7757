// Command cron sends a customer a digest each Monday, and bills each month. To see a digest now, run
// this beside it:
//
//	ladder timers run digest customer-42
package main

import (
	"cmp"
	"context"
	"errors"
	"log"
	"os"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/timer"
)

// docs: begin

// subscribe schedules a customer's digest. db can be the transaction that stores the customer.
func subscribe(ctx context.Context, timers *timer.Timers, db timer.DB, customer string) error {
	_, err := timers.Repeat(ctx, db, timer.Recurring{
		Destination: "digest", Key: customer, Body: []byte(customer),
		Cron: "30 8 * * MON", Zone: "Europe/Berlin",
	})
	return err
}

// digest handles a run.
func digest(_ context.Context, d *ladder.Delivery) error {
	log.Printf("digest for %s", d.Body)
	return nil
}

// docs: end

// docs: begin

// relayConfig has the program's own schedules.
var relayConfig = timer.RelayConfig{
	JobPrefix: "job:",
	Jobs: []timer.Recurring{
		{Destination: "digest", Key: "job:staff", Cron: "@daily", Body: []byte("the staff")},
		{Destination: "digest", Key: "job:board", Cron: "@monthly", Body: []byte("the board")},
	},
}

// docs: end

func main() {
	rabbit := cmp.Or(os.Getenv("LADDER_AMQP_URL"), "amqp://guest:guest@localhost:5672/")
	database := cmp.Or(os.Getenv("LADDER_DATABASE"), "postgres://postgres:postgres@localhost:5432/postgres")
	if err := run(context.Background(), rabbit, database); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, rabbitURL, databaseURL string) error {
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
	books := ledger{pool}
	if err := errors.Join(timers.Migrate(ctx, pool), books.create(ctx)); err != nil {
		return err
	}
	if err := startBilling(ctx, timers, pool); err != nil {
		return err
	}
	if err := subscribe(ctx, timers, pool, "customer-42"); err != nil {
		return err
	}
	log.Print("customer-42 gets a digest each Monday at 08:30 in Berlin")

	rabbit := &ladder.Connection{URLs: []string{rabbitURL}}
	consumer, consumerErr := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: rabbit, Queue: "digests", Destinations: []string{"digest"}})
	biller, billerErr := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: rabbit, Queue: "bills", Destinations: []string{"bill"}})
	publisher, publisherErr := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
	if err := errors.Join(consumerErr, billerErr, publisherErr); err != nil {
		return err
	}
	relay, err := timers.NewRelay(pool, publisher, relayConfig)
	if err != nil {
		return err
	}
	return ladder.Run(ctx, publisher, consumer.With(digest), biller.With(bill(books.charge)), ladder.Task(relay.Run))
}
