package ladder_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log"
	"os"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

// The queues that are bound to order.reminder get this message in a day. It waits in the broker, so
// the program can end. This example needs a broker.
func ExamplePublisher_PublishDelayed() {
	l, err := ladder.New(ladder.Config{})
	if err != nil {
		log.Fatal(err)
	}
	rabbit := &ladder.Connection{URLs: []string{"amqp://guest:guest@localhost:5672/"}}
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
	if err != nil {
		log.Fatal(err)
	}

	ctx := context.Background()
	err = publisher.PublishDelayed(ctx, "order.reminder", 24*time.Hour, amqp.Publishing{Body: []byte("order 17")})
	if err := errors.Join(err, publisher.Close(ctx)); err != nil {
		log.Fatal(err)
	}
}

// Each message of a batch succeeds or fails by itself. This example needs a broker.
func ExamplePublisher_PublishBatch() {
	l, err := ladder.New(ladder.Config{})
	if err != nil {
		log.Fatal(err)
	}
	rabbit := &ladder.Connection{URLs: []string{"amqp://guest:guest@localhost:5672/"}}
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
	if err != nil {
		log.Fatal(err)
	}

	ctx := context.Background()
	order := amqp.Publishing{Body: []byte("order 17")}
	messages := []ladder.Message{
		{Destination: "order.reminder", Delay: 24 * time.Hour, Publishing: order},
		{Destination: "order.review", At: time.Now().AddDate(0, 1, 0), Publishing: order},
	}
	err = publisher.PublishBatch(ctx, messages)
	if batch, ok := errors.AsType[*ladder.BatchError](err); ok {
		for _, failed := range batch.Failed { // the broker has confirmed all others
			log.Printf("%s: %v", messages[failed.Index].Destination, failed.Err)
		}
	}
	if err := errors.Join(err, publisher.Close(ctx)); err != nil {
		log.Fatal(err)
	}
}

// A reminder may come up to ten minutes late. The publisher is one from NewPublisher.
func ExampleWithSlack() {
	remind := func(ctx context.Context, publisher *ladder.Publisher, at time.Time, msg amqp.Publishing) error {
		return publisher.PublishAt(ctx, "email.reminder", at, msg, ladder.WithSlack(10*time.Minute))
	}
	_ = remind
}

// In an hour, the existing exchange events routes this message by the key order.expired. The
// program need not run then. It needs a broker.
func ExamplePublisherConfig_exchange() {
	l, err := ladder.New(ladder.Config{})
	if err != nil {
		log.Fatal(err)
	}
	rabbit := &ladder.Connection{URLs: []string{"amqp://guest:guest@localhost:5672/"}}
	events, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit, Exchange: "events"})
	if err != nil {
		log.Fatal(err)
	}
	ctx := context.Background()
	err = events.PublishDelayed(ctx, "order.expired", time.Hour, amqp.Publishing{Body: []byte("17")})
	if err := errors.Join(err, events.Close(ctx)); err != nil {
		log.Fatal(err)
	}
}

// The broker has a private certificate authority, and demands a client certificate. This example
// needs such a broker. To have each new connection read the files again, name them in the URL
// instead: amqps://host/?cacertfile=ca.pem&certfile=shop.pem&keyfile=shop.key
func ExampleConnection_tls() {
	caPEM, err := os.ReadFile("ca.pem")
	if err != nil {
		log.Fatal(err)
	}
	authorities := x509.NewCertPool()
	if !authorities.AppendCertsFromPEM(caPEM) {
		log.Fatal("ca.pem has no certificate")
	}
	certificate, err := tls.LoadX509KeyPair("shop.pem", "shop.key")
	if err != nil {
		log.Fatal(err)
	}
	rabbit := &ladder.Connection{
		URLs: []string{"amqps://guest:guest@localhost:5671/"},
		TLS:  &tls.Config{RootCAs: authorities, Certificates: []tls.Certificate{certificate}},
	}

	l, err := ladder.New(ladder.Config{})
	if err != nil {
		log.Fatal(err)
	}
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
	if err != nil {
		log.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := errors.Join(publisher.Ping(ctx), publisher.Close(ctx)); err != nil {
		log.Print(err) // names the reason, such as an expired certificate
	}
}
