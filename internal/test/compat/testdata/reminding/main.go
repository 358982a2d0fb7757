// Command reminding leaves timers with keys and deadlines, a failed reminder, and a paused job whose
// schedule is deleted. It must compile with 30727997 and each later release.
package main

import (
	"context"
	"errors"
	"log"
	"os"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/timer"
)

func main() {
	ctx := context.Background()
	l := must(ladder.New(ladder.Config{Levels: 4}))
	connection := &ladder.Connection{URLs: []string{os.Getenv("LADDER_AMQP_URL")}}
	timers := must(timer.New(timer.Config{Schema: os.Getenv("LADDER_SCHEMA")}))
	pool := must(pgxpool.New(ctx, os.Getenv("LADDER_DATABASE")))
	check(timers.Migrate(ctx, pool))
	remind := func(body string) {
		deadline := time.Date(2100, time.January, 1, 0, 0, 0, 0, time.UTC)
		must(timers.Schedule(ctx, pool, timer.Timer{Destination: "remind", Key: "appointment-17", Deadline: deadline, Body: []byte(body)}))
	}
	job := timer.Recurring{Destination: "bill", Key: "job:billing", Cron: "@yearly"}
	must(timers.Repeat(ctx, pool, job))
	must(timers.PauseRepeat(ctx, pool, job.Destination, job.Key))
	remind("failed")

	running, stop := context.WithCancel(ctx)
	var parts sync.WaitGroup
	handled := make(chan struct{}, 1)
	consumer := must(ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: connection, Queue: "texts", Destinations: []string{"remind"}}))
	parts.Go(func() {
		check(consumer.Run(running, func(context.Context, *ladder.Delivery) error {
			handled <- struct{}{}
			return ladder.Permanent(errors.New("refused"))
		}))
	})
	<-consumer.Ready()
	publisher := must(ladder.NewPublisher(l, ladder.PublisherConfig{Connection: connection}))
	relay := must(timers.NewRelay(pool, publisher, timer.RelayConfig{JobPrefix: "job:", Jobs: []timer.Recurring{job}}))
	parts.Go(func() { check(relay.Run(running)) })
	<-handled
	for !must(timers.Schedules(ctx, pool, job.Destination, timer.ListOptions{}))[0].Job {
		time.Sleep(10 * time.Millisecond)
	}
	stop()
	parts.Wait()

	must(timers.EndRepeat(ctx, pool, job.Destination, job.Key))
	remind("older")
	remind("newer")
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
