package cookbook

import (
	"context"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// docs: begin

// shipAndAsk ships an order, and asks for a review a week later. The body is the order's number.
func shipAndAsk(publisher *ladder.Publisher, ship ladder.Handler) ladder.Handler {
	return func(ctx context.Context, d *ladder.Delivery) error {
		if err := ship(ctx, d); err != nil {
			return err
		}
		review := amqp.Publishing{MessageId: "order.review:" + string(d.Body), Body: d.Body}
		return publisher.PublishDelayed(ctx, "order.review", 7*24*time.Hour, review)
	}
}

// docs: end

func TestFollowUpsOfADuplicateHaveOneIdentifier(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		var reviews []string
		ship := func(context.Context, *ladder.Delivery) error { return nil }
		b.Consume(ladder.ConsumerConfig{Queue: "shipments"}, shipAndAsk(b.Publisher(), ship))
		b.Consume(ladder.ConsumerConfig{Queue: "reviews", Destinations: []string{"order.review"}}, func(_ context.Context, d *ladder.Delivery) error {
			reviews = append(reviews, d.MessageId)
			return nil
		})
		b.LoseAcks(1)
		b.Enqueue("shipments", amqp.Publishing{Body: []byte("17")})
		b.Advance(6 * 24 * time.Hour)
		assert.Empty(t, reviews)
		b.Drain()
		assert.Equal(t, []string{"order.review:17", "order.review:17"}, reviews)
	})
}
