package ladder_test

import (
	"context"
	"errors"
	"log"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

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
