// Command outbox places two orders. The database refuses the second one, so its message is never
// published. Start examples/service first: it ships the orders.
package main

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"os"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/timer"
)

// place stores an order and its message in one transaction, so the database has both or neither.
func place(ctx context.Context, db *sql.DB, timers *timer.Timers, number, items int) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback() // does nothing after Commit
	message := timer.Timer{Destination: "order.placed", Body: fmt.Appendf(nil, `{"Number": %d}`, number)}
	if _, err := timers.Schedule(ctx, timer.SQL(tx), message); err != nil {
		return err
	}
	if _, err := tx.ExecContext(ctx, `INSERT INTO orders VALUES ($1, $2)`, number, items); err != nil {
		return err
	}
	return tx.Commit()
}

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
	timers, err := timer.New(timer.Config{})
	if err != nil {
		return err
	}
	_, err = pool.Exec(ctx, `CREATE TABLE IF NOT EXISTS orders (number int, items int CHECK (items > 0))`)
	if err := errors.Join(err, timers.Migrate(ctx, pool)); err != nil {
		return err
	}
	db := stdlib.OpenDBFromPool(pool) // or sql.Open
	log.Print("order 1: ", place(ctx, db, timers, 1, 3))
	log.Print("order 2: ", place(ctx, db, timers, 2, 0))
	l, err := ladder.New(ladder.Config{})
	if err != nil {
		return err
	}
	rabbit := &ladder.Connection{URLs: []string{rabbitURL}}
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
	if err != nil {
		return err
	}
	relay, err := timers.NewRelay(pool, publisher, timer.RelayConfig{})
	if err != nil {
		return err
	}
	return errors.Join(ladder.Run(ctx, publisher, ladder.Task(relay.Run)), db.Close())
}
