// Command retry adds retries to the queue orders, which another program fills. To try it, publish
// these bodies to orders, for example on RabbitMQ's management page:
//
//   - "bad" goes to orders.failed at once.
//   - "busy" comes back after a second, and succeeds.
//   - "hopeless" goes to orders.failed after three attempts.
package main

import (
	"cmp"
	"context"
	"errors"
	"log"
	"os"
	"time"

	"github.com/rabbitladder/ladder"
)

func main() {
	url := cmp.Or(os.Getenv("LADDER_AMQP_URL"), "amqp://guest:guest@localhost:5672/")
	if err := run(context.Background(), url); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, url string) error {
	l, err := ladder.New(ladder.Config{Journal: true}) // records failed attempts; Amazon MQ does not allow it
	if err != nil {
		return err
	}
	rabbit := &ladder.Connection{URLs: []string{url}}
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
		Connection: rabbit,
		Queue:      "orders",
		Retry:      ladder.FixedSteps{time.Second, 5 * time.Second},
	})
	if err != nil {
		return err
	}
	return ladder.Run(ctx, consumer.With(handle)) // until Ctrl-C
}

func handle(_ context.Context, d *ladder.Delivery) error {
	switch body := string(d.Body); {
	case body == "bad":
		return ladder.Permanent(errors.New("no such customer"))
	case body == "busy" && d.Attempt == 1, body == "hopeless":
		return errors.New("the bank is down")
	}
	log.Printf("billed %s at attempt %d", d.Body, d.Attempt)
	return nil
}
