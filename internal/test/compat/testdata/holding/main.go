// Command holding declares the holding queues, and leaves a message in one of them. The body is the
// earliest time at which the message may arrive. Before RabbitMQ 4.4, the command needs a stand-in.
// It uses an internal package, and must compile only with 80aeb885.
package main

import (
	"context"
	"log"
	"os"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
)

const delay = 3 * time.Second

func main() {
	ctx, stop := context.WithTimeout(context.Background(), 3*time.Minute)
	defer stop()
	url := os.Getenv("LADDER_AMQP_URL")
	l := must(ladder.New(ladder.Config{Levels: 2}))
	connection := &ladder.Connection{URLs: []string{url}}
	internals := inside.Of(l)
	internals.SetMayHold(connection, func(_, _, _ string) bool { return true })
	publisher := must(ladder.NewPublisher(l, ladder.PublisherConfig{Connection: connection}))
	check(publisher.Ping(ctx))

	channel := must(must(amqp.Dial(url)).Channel())
	for _, queue := range []string{"mailer", "witness"} {
		must(channel.QueueDeclare(queue, true, false, false, false, amqp.Table{"x-queue-type": "quorum"}))
		check(l.Bind(ctx, channel, queue, "welcome"))
	}

	// A stand-in can miss the first echo, which is then early.
	for internals.AwaitHolding(ctx, publisher) != nil {
		check(ctx.Err())
		time.Sleep(20 * time.Millisecond)
	}
	due := time.Now().Add(delay).Format(time.RFC3339Nano)
	check(publisher.PublishDelayed(ctx, "welcome", delay, amqp.Publishing{Body: []byte(due)}))
	check(publisher.Close(ctx))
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
