// Command beside publishes a message, and consumes it and one from another program. Each fails
// once. The command prints a line for each attempt. It must compile with the last release.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

func main() {
	ctx, stop := context.WithTimeout(context.Background(), 3*time.Minute)
	defer stop()
	l, err := ladder.New(ladder.Config{Levels: 4})
	check(err)
	connection := &ladder.Connection{URLs: []string{os.Getenv("LADDER_AMQP_URL")}}
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: connection})
	check(err)
	check(publisher.PublishDelayed(ctx, "welcome", time.Second, amqp.Publishing{Body: []byte("own")}))
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: connection, Queue: "mailer", Destinations: []string{"welcome"}})
	check(err)
	var done atomic.Int32
	check(consumer.Run(ctx, func(_ context.Context, d *ladder.Delivery) error {
		remark := ""
		if d.Lateness < 0 {
			remark = ", EARLY"
		}
		fmt.Printf("mailer: received %q for %s, attempt %d%s\n", d.Body, d.Destination, d.Attempt, remark)
		if d.Attempt == 1 {
			return errors.New("busy")
		}
		if done.Add(1) == 2 {
			stop()
		}
		return nil
	}))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
