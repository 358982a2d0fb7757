//nolint:thelper // the document shows a test, and laddertest.Run is given one
package docs

import (
	"context"
	"errors"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// The code of docs/testing.md.

// docs: begin
func TestMailerGivesUp(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	if err != nil {
		t.Fatal(err)
	}
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		handle := func(context.Context, *ladder.Delivery) error { return errors.New("no such mailbox") }
		b.Consume(ladder.ConsumerConfig{Queue: "mailer", Destinations: []string{"welcome"}}, handle)

		b.Enqueue("mailer", amqp.Publishing{Body: []byte("from a PHP program")})
		if err := b.Publisher().PublishDelayed(t.Context(), "welcome", 24*time.Hour, amqp.Publishing{}); err != nil {
			t.Fatal(err)
		}

		b.Advance(time.Hour) // the first message uses up its ten attempts
		if n := len(b.Failed("mailer")); n != 1 {
			t.Errorf("after an hour, %d messages have failed, want 1", n)
		}
		b.Drain() // the delayed message arrives, and fails too
		if n := len(b.Failed("mailer")); n != 2 {
			t.Errorf("in the end, %d messages have failed, want 2", n)
		}
	})
}

// docs: end
