// Command service takes orders on port 8080, ships them, and sends a mail a day later. It has two
// consumers, a publisher and a web server with a readiness probe.
//
//	curl -d '{"Number": 7}' localhost:8080/orders
package main

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log"
	"net/http"
	"os"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

type order struct{ Number int }

type shop struct{ publisher *ladder.Publisher }

func (s shop) place(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 1<<20))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
	} else if err := s.publisher.Publish(r.Context(), "order.placed", amqp.Publishing{Body: body}); err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	}
}

// These handlers only log, so a duplicate does no harm. For real work, see middleware.Deduplicate.

func (s shop) ship(ctx context.Context, o order, d *ladder.Delivery) error {
	log.Printf("order %d is shipped", o.Number)
	return s.publisher.PublishDelayed(ctx, "order.review", 24*time.Hour, d.Publishing())
}

func refund(_ context.Context, o order, d *ladder.Delivery) error {
	log.Printf("order %d, attempt %d", o.Number, d.Attempt)
	return errors.New("the bank does not answer") // the message is retried, with growing delays
}

func mail(_ context.Context, o order, _ *ladder.Delivery) error {
	log.Printf("order %d: how did you like it?", o.Number)
	return nil
}

func main() {
	if err := run(context.Background(), cmp.Or(os.Getenv("LADDER_AMQP_URL"), "amqp://guest:guest@localhost:5672/"), ":8080"); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, urls, address string) error {
	l, err := ladder.New(ladder.Config{Journal: true}) // lets `ladder status` show failing handlers
	if err != nil {
		return err
	}
	rabbit := &ladder.Connection{URLs: strings.Split(urls, ",")} // all nodes of a cluster
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
	if err != nil {
		return err
	}
	s := shop{publisher}
	// docs: begin
	handlers := ladder.Mux{"order.placed": ladder.JSON(s.ship), "order.cancelled": ladder.JSON(refund)}
	config := ladder.ConsumerConfig{Connection: rabbit, Queue: "orders", Destinations: handlers.Destinations()}
	// docs: end
	config.HandlerTimeout = time.Minute
	orders, ordersErr := ladder.NewConsumer(l, config)
	mailer, mailerErr := ladder.NewConsumer(l, ladder.ConsumerConfig{
		Connection: rabbit, Queue: "mailer", Destinations: []string{"order.review"}, HandlerTimeout: time.Minute,
	})
	if err := errors.Join(ordersErr, mailerErr); err != nil {
		return err
	}
	mux := http.NewServeMux()
	mux.HandleFunc("POST /orders", s.place)
	// docs: begin
	mux.HandleFunc("GET /ready", func(w http.ResponseWriter, _ *http.Request) {
		if err := errors.Join(publisher.Healthy(), orders.Healthy(), mailer.Healthy()); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})
	web := &http.Server{Addr: address, Handler: mux, ReadHeaderTimeout: time.Minute}
	return ladder.Run(ctx, publisher, orders.With(handlers.Handle), mailer.With(ladder.JSON(mail)), ladder.Server(web))
	// docs: end
}
