package ladder_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net/http"
	"time"

	"github.com/rabbitladder/ladder"
)

// The consumer creates the queue mailer, and retries a failed message twice. This example needs a
// broker, and runs until Ctrl-C.
func ExampleNewConsumer() {
	l, err := ladder.New(ladder.Config{})
	if err != nil {
		log.Fatal(err)
	}
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
		Connection:     &ladder.Connection{URLs: []string{"amqp://guest:guest@localhost:5672/"}},
		Queue:          "mailer",
		Destinations:   []string{"order.reminder"},
		Retry:          ladder.FixedSteps{time.Minute, time.Hour},
		HandlerTimeout: 30 * time.Second,
	})
	if err != nil {
		log.Fatal(err)
	}
	handle := func(_ context.Context, d *ladder.Delivery) error {
		log.Printf("attempt %d for %q", d.Attempt, d.Body)
		return nil // an error would retry the message
	}
	if err := ladder.Run(context.Background(), consumer.With(handle)); err != nil {
		log.Fatal(err)
	}
}

// A service has a publisher, a consumer and a web server. On SIGTERM, the publisher stays open until
// the handlers have returned. This example needs a broker.
func ExampleRun() {
	l, err := ladder.New(ladder.Config{})
	if err != nil {
		log.Fatal(err)
	}
	rabbit := &ladder.Connection{URLs: []string{"amqp://guest:guest@localhost:5672/"}}
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
	if err != nil {
		log.Fatal(err)
	}
	orders, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: rabbit, Queue: "orders"})
	if err != nil {
		log.Fatal(err)
	}
	remind := func(ctx context.Context, d *ladder.Delivery) error {
		return publisher.PublishDelayed(ctx, "order.reminder", 24*time.Hour, d.Publishing())
	}
	web := &http.Server{Addr: "localhost:8080", ReadHeaderTimeout: time.Minute}

	if err := ladder.Run(context.Background(), publisher, orders.With(remind), ladder.Server(web)); err != nil {
		log.Fatal(err)
	}
}

// One queue takes two kinds of message. Give the consumer mux.Destinations() as its Destinations,
// and mux.Handle as its handler.
func ExampleMux() {
	mux := ladder.Mux{
		"order.placed": func(context.Context, *ladder.Delivery) error {
			fmt.Println("shipping")
			return nil
		},
		"order.cancelled": func(context.Context, *ladder.Delivery) error {
			fmt.Println("refunding")
			return nil
		},
	}
	fmt.Println(mux.Destinations())
	if err := mux.Handle(context.Background(), &ladder.Delivery{Destination: "order.cancelled"}); err != nil {
		log.Fatal(err)
	}
	// Output:
	// [order.cancelled order.placed]
	// refunding
}

// The payment provider is down. After five such results in a row, the consumer holds back, and the
// other messages keep their attempts.
func ExampleUnavailable() {
	errNoConnection := errors.New("no connection to the provider")
	charge := func(context.Context, []byte) error { return errNoConnection }
	var handler ladder.Handler = func(ctx context.Context, d *ladder.Delivery) error {
		err := charge(ctx, d.Body)
		if errors.Is(err, errNoConnection) {
			return ladder.Unavailable(err)
		}
		return err // any other error retries only this message
	}
	_, unavailable := ladder.AsUnavailable(handler(context.Background(), &ladder.Delivery{}))
	fmt.Println(unavailable)
	// Output:
	// true
}

// A retry can't repair invalid JSON.
func ExamplePermanent() {
	var handler ladder.Handler = func(_ context.Context, d *ladder.Delivery) error {
		var order struct{ Number int }
		if err := json.Unmarshal(d.Body, &order); err != nil {
			return ladder.Permanent(fmt.Errorf("order: %w", err))
		}
		return nil
	}
	fmt.Println(handler(context.Background(), &ladder.Delivery{Body: []byte(`{"Number": 42`)}))
	// Output:
	// order: unexpected end of JSON input
}

// One account is locked. Its message waits without using an attempt, and the others go on.
func ExampleRetryAfter() {
	call := func() (wait time.Duration, err error) { return 30 * time.Second, nil }
	var handler ladder.Handler = func(context.Context, *ladder.Delivery) error {
		wait, err := call()
		if wait > 0 {
			return fmt.Errorf("account is locked: %w", ladder.RetryAfter(wait))
		}
		return err
	}
	fmt.Println(handler(context.Background(), &ladder.Delivery{}))
	// Output:
	// account is locked: ladder: retry after 30s
}

// All customers share the queue webhooks. If one customer's server is down, only that customer's
// messages wait. This example needs a broker.
func ExampleConsumerConfig_key() {
	l, err := ladder.New(ladder.Config{})
	if err != nil {
		log.Fatal(err)
	}
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
		Connection:     &ladder.Connection{URLs: []string{"amqp://guest:guest@localhost:5672/"}},
		Queue:          "webhooks",
		Key:            customerOf,
		HandlerTimeout: 10 * time.Second, // for a server that hangs
		MaxAge:         72 * time.Hour,   // for a server that never comes back
	})
	if err != nil {
		log.Fatal(err)
	}
	send := func(ctx context.Context, d *ladder.Delivery) error {
		if err := postWebhook(ctx, customerOf(d), d.Body); err != nil {
			return ladder.Unavailable(err)
		}
		return nil
	}
	if err := ladder.Run(context.Background(), consumer.With(send)); err != nil {
		log.Fatal(err)
	}
}

func customerOf(d *ladder.Delivery) string {
	return fmt.Sprint(d.Headers["customer"]) // text or number
}

// postWebhook stands for your HTTP request. It returns an error if the customer's server is down.
func postWebhook(ctx context.Context, customer string, body []byte) error {
	log.Printf("to %q: %q", customer, body)
	return ctx.Err()
}
