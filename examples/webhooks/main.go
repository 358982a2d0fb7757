// Command webhooks sends the events of all customers through one queue. A customer whose endpoint
// is down, hangs or asks for a pause does not delay the others. Each customer gets at most five
// requests a second, and two at a time. Customers can come, change their URL and leave while the
// program runs. It gives up on an event after a day, and runs until Ctrl-C.
//
//	go run ./examples/webhooks                                # to built-in endpoints
//	go run ./examples/webhooks -url https://example.com/hook  # also to yours
//
// The ladder has a journal, so these commands show which customers are held back and why, and what
// has happened to an event:
//
//	ladder retries holds
//	ladder history MESSAGE-ID
//
// Copy this file and endpoint.go. demo.go stands in for your application and its customers.
package main

import (
	"cmp"
	"context"
	"flag"
	"log"
	"os"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

// queue is the name of both the queue and its destination.
const queue = "webhooks"

// A request's timeout is shorter than the handler's. That leaves the handler time to record a
// request that has timed out, for example in your database.
const (
	requestTimeout = 10 * time.Second
	handlerTimeout = requestTimeout + 5*time.Second
)

func main() {
	target := flag.String("url", "", "the `URL` of the sample customer \"steady\", instead of a built-in endpoint")
	flag.Parse()
	broker := cmp.Or(os.Getenv("LADDER_AMQP_URL"), "amqp://guest:guest@localhost:5672/")
	if err := run(context.Background(), broker, newDemo(*target)); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, broker string, app *demo) error {
	l, err := ladder.New(ladder.Config{Journal: true})
	if err != nil {
		return err
	}
	rabbit := &ladder.Connection{URLs: []string{broker}}
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
	if err != nil {
		return err
	}
	consumer, err := ladder.NewConsumer(l, consumerConfig(rabbit))
	if err != nil {
		return err
	}
	// If your customers choose the URLs, make the transport refuse to dial internal addresses.
	s := sender{lookup: app.lookup, client: newClient(newTransport())}
	return ladder.Run(ctx, publisher, consumer.With(s.send), app.sampleEvents(publisher))
}

// publish queues an event for a customer. The publisher gives the event its MessageId.
func publish(ctx context.Context, publisher *ladder.Publisher, customer string, event any) error {
	message, err := ladder.JSONMessage(event)
	if err != nil {
		return err
	}
	message.Headers = amqp.Table{customerHeader: customer}
	return publisher.Publish(ctx, queue, message)
}

// limitOf returns what a customer's endpoint allows. The limit can differ for each customer, but
// limitOf must not block, so keep the limits in memory. Each replica may have one open request,
// even if there are more replicas than the Concurrency.
func limitOf(string) ladder.Limit {
	return ladder.Limit{Rate: ladder.Rate{Messages: 5}, Concurrency: 2}
}

func consumerConfig(rabbit *ladder.Connection) ladder.ConsumerConfig {
	return ladder.ConsumerConfig{
		Connection:     rabbit,
		Queue:          queue,
		Destinations:   []string{queue},
		Key:            customerOf,
		KeyLimit:       limitOf,
		HandlerTimeout: handlerTimeout,
		// A customer can be gone for good, or fail on and off for hours. So limit an event's age, and
		// not its attempts.
		MaxAge: 24 * time.Hour,
		// An endpoint that answers 500 all day gets about 18 requests for each event. In return,
		// the last event can arrive up to two and a half hours after the endpoint's repair.
		Retry: ladder.ExponentialBackoff{
			Initial:     5 * time.Second,
			Multiplier:  3,
			Max:         2*time.Hour + 30*time.Minute,
			MaxAttempts: -1,
		},
	}
}
