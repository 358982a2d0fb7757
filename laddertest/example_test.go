package laddertest_test

import (
	"context"
	"errors"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// A reminder is delayed by a week, fails once, and is retried an hour later. No real time passes.
func Example() {
	var t *testing.T // the parameter of your test
	checkReminder(t)
}

func checkReminder(t *testing.T) {
	t.Helper()
	const week = 7 * 24 * time.Hour
	l, err := ladder.New(ladder.Config{})
	if err != nil {
		t.Fatal(err)
	}
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		start := time.Now()
		var sentAfter time.Duration
		config := ladder.ConsumerConfig{Queue: "mailer", Destinations: []string{"reminder"}, Retry: ladder.FixedSteps{time.Hour}}
		b.Consume(config, func(_ context.Context, d *ladder.Delivery) error {
			if d.Attempt == 1 {
				return errors.New("the mail server is busy")
			}
			sentAfter = time.Since(start)
			return nil
		})

		if err := b.Publisher().PublishDelayed(t.Context(), "reminder", week, amqp.Publishing{}); err != nil {
			t.Fatal(err)
		}
		b.Drain()
		if sentAfter != week+time.Hour {
			t.Errorf("the reminder was sent after %v", sentAfter)
		}
	})
}
