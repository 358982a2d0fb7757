package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

// This file simulates a shop whose services fail in ways that the page helps to diagnose.

// A service describes a queue, its handler, and the messages that the shop sends to the queue.
type service struct {
	queue, destination string
	publishInterval    time.Duration
	maxDelay           time.Duration
	handle             func(order int, uptime time.Duration) error
}

var services = []service{
	{"example.webhooks", "webhook.send", 150 * time.Millisecond, time.Second, callCustomer},
	{"example.payments", "payment.capture", 100 * time.Millisecond, time.Second, capturePayment},
	{"example.mailer", "email.welcome", 200 * time.Millisecond, 10 * time.Minute, sendMail},
}

// isFaultActive reports whether uptime is within a simulated outage, which repeats every four
// minutes.
func isFaultActive(uptime, from, until time.Duration) bool {
	uptime %= 4 * time.Minute
	return from <= uptime && uptime < until
}

// callCustomer fails for a customer whose server is down, and for one who has changed a password.
func callCustomer(order int, uptime time.Duration) error {
	switch {
	case order%3 == 0 && isFaultActive(uptime, 0, 150*time.Second):
		return fmt.Errorf("POST https://hooks.acme.example/orders: 503 Service Unavailable (order %d)", order)
	case order%41 == 1:
		return ladder.Permanent(fmt.Errorf("POST https://api.initech.example/in: 403 Forbidden (order %d)", order))
	case rand.N(50) == 0:
		return fmt.Errorf("POST https://in.globex.example/shop: 503 Service Unavailable (order %d)", order)
	}
	return nil
}

// capturePayment simulates a provider that is down for a minute. The queue then needs some time to
// catch up.
func capturePayment(order int, uptime time.Duration) error {
	if isFaultActive(uptime, 20*time.Second, 80*time.Second) {
		return ladder.Unavailable(errors.New("the payment provider does not answer"))
	}
	time.Sleep(65 * time.Millisecond)
	if order%300 == 7 {
		return ladder.Permanent(errors.New("card declined"))
	}
	return nil
}

func sendMail(int, time.Duration) error {
	if rand.N(10) == 0 {
		return errors.New("smtp: connection refused by 10.0.0.7")
	}
	return nil
}

// consume runs the service's consumer and publishes sample messages until ctx ends.
func (s service) consume(ctx context.Context, l *ladder.Ladder, rabbit *ladder.Connection, publisher *ladder.Publisher) error {
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
		Connection:   rabbit,
		Queue:        s.queue,
		Destinations: []string{s.destination},
		Concurrency:  1,
	})
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	publishing := make(chan struct{})
	defer func() {
		stop()
		<-publishing
	}()
	go func() {
		defer close(publishing)
		select {
		case <-consumer.Ready(): // the queue is bound
			s.publish(ctx, publisher)
		case <-ctx.Done():
		}
	}()
	began := time.Now()
	return consumer.Run(ctx, func(_ context.Context, d *ladder.Delivery) error {
		var order int
		if _, err := fmt.Sscanf(string(d.Body), `{"order":%d`, &order); err != nil {
			return ladder.Permanent(err)
		}
		return s.handle(order, time.Since(began))
	})
}

func (s service) publish(ctx context.Context, publisher *ladder.Publisher) {
	ticks := time.Tick(s.publishInterval)
	for order := 1; ctx.Err() == nil; order++ {
		destination := s.destination
		delay := rand.N(s.maxDelay)
		if s.destination == "email.welcome" && order%200 == 1 {
			destination = "email.welcom" // a typo: no queue is bound to it
			delay = 0
		}
		err := publisher.PublishDelayed(ctx, destination, delay, amqp.Publishing{
			MessageId:   fmt.Sprint(s.destination, "-", order),
			ContentType: "application/json",
			Body:        fmt.Appendf(nil, `{"order":%d,"language":"en"}`, order),
		})
		if err != nil && ctx.Err() == nil {
			slog.Error(err.Error())
		}
		<-ticks
	}
}
