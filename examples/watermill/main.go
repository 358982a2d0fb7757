// Command watermill sends a delayed message to a Router whose handler fails twice.
package main

import (
	"cmp"
	"context"
	"errors"
	"log"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill/components/delay"
	"github.com/ThreeDotsLabs/watermill/message"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ladderwatermill"
)

func main() {
	if err := run(context.Background(), cmp.Or(os.Getenv("LADDER_AMQP_URL"), "amqp://guest:guest@localhost:5672/")); err != nil {
		log.Fatal(err)
	}
}

func greet(m *message.Message) error {
	attempt := ladderwatermill.DeliveryOf(m).Attempt
	if attempt < 3 {
		return errors.New("the mail server is busy") // the message is retried after 1 s, 2 s, 4 s and so on
	}
	log.Printf("%s (attempt %d)", m.Payload, attempt)
	return nil
}

func run(ctx context.Context, url string) error {
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()
	l, err := ladder.New(ladder.Config{Journal: true})
	if err != nil {
		return err
	}
	rabbit := &ladder.Connection{URLs: []string{url}}
	publisher, err := ladderwatermill.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
	if err != nil {
		return err
	}
	defer publisher.Close()
	subscriber, err := ladderwatermill.NewSubscriber(l, "mailer", ladder.ConsumerConfig{Connection: rabbit})
	if err != nil {
		return err
	}
	router, err := message.NewRouter(message.RouterConfig{}, watermill.NewSlogLogger(slog.Default()))
	if err != nil {
		return err
	}
	router.AddMiddleware(ladderwatermill.PassErrors)
	router.AddConsumerHandler("greet", "welcome", subscriber, greet)
	go func() {
		<-router.Running()
		if err := sendLater(publisher); err != nil {
			log.Print(err)
		}
	}()
	return router.Run(ctx)
}

func sendLater(publisher message.Publisher) error {
	// docs: begin
	m := message.NewMessage(watermill.NewUUID(), []byte("Hello!"))
	delay.Message(m, delay.For(5*time.Second))
	return publisher.Publish("welcome", m)
	// docs: end
}
