// Command syncing starts as a replica of the last release does: it migrates the tables, and stores
// its list of schedules. It also stores one event in the outbox. It must compile with that release.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rabbitladder/ladder/timer"
)

func main() {
	ctx := context.Background()
	timers := must(timer.New(timer.Config{Schema: os.Getenv("LADDER_SCHEMA")}))
	pool := must(pgxpool.New(ctx, os.Getenv("LADDER_DATABASE")))
	if err := timers.Migrate(ctx, pool); err != nil {
		log.Fatal(err)
	}
	synced := must(timers.SyncSchedules(ctx, pool, "job:", []timer.Recurring{{Destination: "digest", Key: "job:digest", Cron: "@yearly"}}))
	fmt.Printf("changed %v, ended %v\n", synced.Changed, synced.Ended)
	must(timers.Schedule(ctx, pool, timer.Timer{Destination: "mail", Key: "order-17", Body: []byte("paid")}))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
