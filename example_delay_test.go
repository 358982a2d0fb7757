package ladder_test

import (
	"context"
	"fmt"
	"log"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

// This sends a message with a delay of five seconds, and prints it when it arrives. It needs a
// broker.
func Example() {
	if err := run("amqp://guest:guest@localhost:5672/"); err != nil {
		log.Fatal(err)
	}
}

func run(url string) error {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	l, err := ladder.New(ladder.Config{}) // describes the queues in which messages wait
	if err != nil {
		return err
	}
	rabbit := &ladder.Connection{URLs: []string{url}}

	// Send to the destination "order.reminder".
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
	if err != nil {
		return err
	}
	send := func(ctx context.Context) error {
		return publisher.PublishDelayed(ctx, "order.reminder", 5*time.Second, amqp.Publishing{Body: []byte("order 17")})
	}

	// Receive: create the queue "mailer", and bind it to that destination.
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
		Connection: rabbit, Queue: "mailer", Destinations: []string{"order.reminder"},
	})
	if err != nil {
		return err
	}
	handle := func(_ context.Context, d *ladder.Delivery) error {
		fmt.Println("received", string(d.Body))
		stop()     // without this line, Run goes on until Ctrl-C
		return nil // acknowledges the message
	}

	// Run binds the queue before it starts a task, and ends when tasks and consumers have ended.
	return ladder.Run(ctx, publisher, ladder.Task(send), consumer.With(handle))
}
