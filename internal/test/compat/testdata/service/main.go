// Command service consumes a queue until its input ends. Each message fails twice. The command
// prints a line for each attempt. It must compile with the last release.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"time"

	"github.com/rabbitladder/ladder"
)

func main() {
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		defer stop()
		_, _ = io.Copy(io.Discard, os.Stdin)
	}()
	l, err := ladder.New(ladder.Config{Levels: 4, Journal: true})
	check(err)
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
		Connection: &ladder.Connection{URLs: []string{os.Getenv("LADDER_AMQP_URL")}},
		Queue:      "mailer", Destinations: []string{"welcome"}, Retry: ladder.FixedSteps{time.Second, time.Second},
	})
	check(err)
	check(consumer.Run(ctx, func(_ context.Context, d *ladder.Delivery) error {
		remark := damage(d)
		if d.Lateness < 0 {
			remark += ", EARLY"
		}
		fmt.Printf("mailer: received %q for %s, attempt %d%s\n", d.Body, d.Destination, d.Attempt, remark)
		if d.Attempt < 3 {
			return errors.New("busy")
		}
		return nil
	}))
}

// damage returns a remark if an order has lost its origin.
func damage(d *ladder.Delivery) string {
	hasOrigin := d.Exchange == "amq.topic" && d.RoutingKey == "order.created" && d.UserId != ""
	if d.Destination == "welcome" || hasOrigin {
		return ""
	}
	return fmt.Sprintf(", DAMAGED: exchange %q, key %q, user %q", d.Exchange, d.RoutingKey, d.UserId)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
