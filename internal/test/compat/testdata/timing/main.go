// Command timing schedules, cancels, relays and consumes timers until its input ends. It prints a
// line for each timer that it has scheduled, and for each message, and it prints its log. It must
// compile with the last release.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/timer"
)

func main() {
	log.SetOutput(io.MultiWriter(os.Stderr, os.Stdout))
	ctx := context.Background()
	running, stop := context.WithCancel(ctx)
	go func() {
		defer stop()
		_, _ = io.Copy(io.Discard, os.Stdin)
	}()
	l := must(ladder.New(ladder.Config{Levels: 4}))
	connection := &ladder.Connection{URLs: []string{os.Getenv("LADDER_AMQP_URL")}}
	consumer := must(ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: connection, Queue: "mailer", Destinations: []string{"mail"}}))
	timers := must(timer.New(timer.Config{Schema: os.Getenv("LADDER_SCHEMA")}))
	pool := must(pgxpool.New(ctx, os.Getenv("LADDER_DATABASE")))
	check(timers.Migrate(ctx, pool))

	var parts sync.WaitGroup
	defer parts.Wait()
	parts.Go(func() {
		check(consumer.Run(running, func(_ context.Context, d *ladder.Delivery) error {
			fmt.Printf("received %s %s\n", d.MessageId, d.Body)
			return nil
		}))
	})
	<-consumer.Ready()
	publisher := must(ladder.NewPublisher(l, ladder.PublisherConfig{Connection: connection}))
	parts.Go(func() { check(must(timers.NewRelay(pool, publisher, timer.RelayConfig{})).Run(running)) })
	for running.Err() == nil {
		fmt.Println("scheduled", must(timers.Schedule(ctx, pool, timer.Timer{Destination: "mail", Body: []byte("old")})).MessageID)
		later := must(timers.Schedule(ctx, pool, timer.Timer{Destination: "mail", Delay: time.Hour}))
		if verdict := must(timers.Cancel(ctx, pool, "mail", later.Key)); verdict != timer.Cancelled {
			log.Fatal(verdict)
		}
		must(timers.List(ctx, pool, "mail", timer.ListOptions{}))
		time.Sleep(10 * time.Millisecond)
	}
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
