package main

import (
	"context"
	"errors"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

// The files of this directory add parts. They must compile with 30727997 and each later release.
func init() {
	configs["deadlines"] = ladder.Config{Name: "deadlines", Levels: 1, Unit: long}
	stores["deadlines"] = func(_ context.Context, p *part) store { return deadlines{p, openChannel()} }
}

// deadlines has messages that were published with a deadline.
type deadlines struct {
	*part
	channel *amqp.Channel
}

// leave leaves a retry, a failed message and a waiting one.
func (l deadlines) leave(ctx context.Context) {
	deadline := ladder.WithDeadline(time.Date(2100, time.January, 1, 0, 0, 0, 0, time.UTC))
	publish := func(state string, delay time.Duration) {
		check(l.publisher.PublishDelayed(ctx, l.destination, delay, amqp.Publishing{Body: []byte(state)}, deadline))
	}
	fail := func(d *ladder.Delivery) error {
		if string(d.Body) == "failed" {
			return ladder.Permanent(errors.New("gone"))
		}
		return errors.New("busy")
	}
	l.consume(ctx, 2, long, fail, func() {
		publish("retried", 0)
		publish("failed", 0)
	})
	publish("waiting", long)
}

// open reports the deadline that a handler sees for each message.
func (l deadlines) open(ctx context.Context) {
	report := func(verb string, d *ladder.Delivery) {
		l.report("%s %q, attempt %d, expires %s", verb, d.Body, d.Attempt, d.Expires.UTC().Format(time.RFC3339))
	}
	for _, d := range must(l.operator().ListFailed(ctx, l.queue, 10)) {
		report("listed", d)
	}
	l.awaitWaiting(l.channel, 2)
	l.endDelays(l.channel)
	l.consume(ctx, 2, long, func(d *ladder.Delivery) error {
		report("received", d)
		return nil
	}, func() {})
}
