// Command copying consumes three queues until its input ends. Its handlers send copies from
// Delivery.Publishing, at most one in each call. The queue "claims" skips duplicates with
// Deduplicate, the queue "records" skips them with FirstTime, and the queue "forwarder" skips none.
//
// The command prints "ready" when it consumes all queues. Its other lines begin with "effect" for
// each effect, with "error" for a failed call, and with "handled" after each call. A copy is
// confirmed before that last line. The command must compile with 80aeb885 and each later release.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/middleware"
	"github.com/rabbitladder/ladder/timer"
)

const (
	// delay outlasts the test, which passes the copies on when it is ready for them.
	delay = 20 * time.Minute
	// lastRound is the round that sends no copy. An original has the round 0.
	lastRound = 2
)

func main() {
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		defer stop()
		_, _ = io.Copy(io.Discard, os.Stdin)
	}()
	l := must(ladder.New(ladder.Config{Levels: 1, Unit: delay}))
	connection := &ladder.Connection{URLs: []string{os.Getenv("LADDER_AMQP_URL")}}
	schema := os.Getenv("LADDER_SCHEMA")
	s := service{
		publisher: must(ladder.NewPublisher(l, ladder.PublisherConfig{Connection: connection})),
		timers:    must(timer.New(timer.Config{Schema: schema})),
		pool:      must(pgxpool.New(ctx, os.Getenv("LADDER_DATABASE"))),
	}
	check(s.timers.Migrate(ctx, s.pool))
	deduplicate := middleware.Deduplicate(newClaimer(ctx, s.pool, schema), nil)

	var running sync.WaitGroup
	defer running.Wait()
	consume := func(queue string, handler ladder.Handler, destinations ...string) *ladder.Consumer {
		consumer := must(ladder.NewConsumer(l, ladder.ConsumerConfig{
			Connection:   connection,
			Queue:        queue,
			Destinations: destinations,
			Concurrency:  1, // the claimer needs it
		}))
		running.Go(func() { check(consumer.Run(ctx, reporting(handler))) })
		return consumer
	}
	for _, consumer := range []*ladder.Consumer{
		consume("forwarder", s.forward, "forward-to-claims", "forward-to-records"),
		consume("claims", deduplicate(s.handleClaimed), "claims", "poll-claims"),
		consume("records", s.handleRecorded, "records", "poll-records", "ship", "review"),
	} {
		select {
		case <-consumer.Ready():
		case <-ctx.Done():
		}
	}
	fmt.Println("ready")
}

// reporting prints the result of each call, and lets the consumer acknowledge the message.
func reporting(handler ladder.Handler) ladder.Handler {
	return func(ctx context.Context, d *ladder.Delivery) error {
		if err := handler(ctx, d); err != nil {
			fmt.Printf("error: %s: %v\n", describe(d), err)
		}
		fmt.Println("handled:", describe(d))
		return nil
	}
}

type service struct {
	publisher *ladder.Publisher
	timers    *timer.Timers
	pool      *pgxpool.Pool
}

func (s service) forward(ctx context.Context, d *ladder.Delivery) error {
	if d.Destination == "forward-to-claims" {
		return s.sendCopy(ctx, d, "claims")
	}
	return s.sendCopy(ctx, d, "records")
}

// handleClaimed runs behind Deduplicate, where each round of a poll counts as new.
func (s service) handleClaimed(ctx context.Context, d *ladder.Delivery) error {
	takeEffect(d)
	if d.Destination == "poll-claims" {
		return s.sendCopy(ctx, d, d.Destination)
	}
	return nil
}

// handleRecorded sends its copies for duplicates too, as a handler does that runs twice.
func (s service) handleRecorded(ctx context.Context, d *ladder.Delivery) error {
	switch d.Destination {
	case "poll-records": // FirstTime allows one effect for each destination
		if round(d) < lastRound {
			return s.sendCopy(ctx, d, d.Destination)
		}
	case "ship", "review":
		err := s.takeEffectOnce(ctx, d)
		isSecondReview := round(d) == lastRound
		if isSecondReview && errors.Is(err, ladder.ErrInvalidMessage) {
			return nil // FirstTime has found the first review
		}
		return errors.Join(err, s.sendCopy(ctx, d, "review"))
	}
	return s.takeEffectOnce(ctx, d)
}

func (s service) takeEffectOnce(ctx context.Context, d *ladder.Delivery) error {
	tx := must(s.pool.Begin(ctx))
	defer tx.Rollback(ctx)
	first, err := s.timers.FirstTime(ctx, tx, d.Queue, d.MessageId)
	if err != nil || !first {
		return err
	}
	takeEffect(d)
	return tx.Commit(ctx)
}

// sendCopy sends the next round of a message, unless this round is the last.
func (s service) sendCopy(ctx context.Context, d *ladder.Delivery, destination string) error {
	if round(d) == lastRound {
		return nil
	}
	msg := d.Publishing()
	msg.Headers["round"] = round(d) + 1
	return s.publisher.PublishDelayed(ctx, destination, delay, msg)
}

func round(d *ladder.Delivery) int64 {
	n, _ := d.Headers["round"].(int64)
	return n
}

func takeEffect(d *ladder.Delivery) { fmt.Println("effect:", describe(d)) }

func describe(d *ladder.Delivery) string {
	return fmt.Sprintf(`"%s for %s, round %d"`, d.MessageId, d.Destination, round(d))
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
