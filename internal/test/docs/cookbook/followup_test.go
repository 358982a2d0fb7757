package cookbook

import (
	"context"
	"crypto/rand"
	"errors"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/middleware"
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

// The original is handled twice. Each call sends a copy to the queue that got the original.
func TestACopyForTheSameQueueIsHandledOnce(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		id      func(original string) string
		reviews int
	}{
		"derived":   {id: func(original string) string { return "review:" + original }, reviews: 1},
		"unchanged": {id: func(original string) string { return original }, reviews: 1},
		"random":    {id: func(string) string { return rand.Text() }, reviews: 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, err := ladder.New(ladder.Config{})
			require.NoError(t, err)
			laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
				t.Helper()
				calls, reviews := 0, 0
				handlers := ladder.Mux{
					"order.paid": func(ctx context.Context, d *ladder.Delivery) error {
						review := d.Publishing()
						review.MessageId = c.id(d.MessageId)
						err := b.Publisher().PublishDelayed(ctx, "order.review", time.Hour, review)
						calls++
						if calls == 1 {
							return errors.New("the handler fails after it has published")
						}
						return err
					},
					"order.review": func(context.Context, *ladder.Delivery) error { reviews++; return nil },
				}
				config := ladder.ConsumerConfig{Queue: "orders", Destinations: handlers.Destinations()}
				b.Consume(config, middleware.Deduplicate(new(laddertest.Claimer), nil)(handlers.Handle))
				require.NoError(t, b.Publisher().Publish(t.Context(), "order.paid", amqp.Publishing{}))
				b.Drain()
				assert.Equal(t, 2, calls)
				assert.Equal(t, c.reviews, reviews)
			})
		})
	}
}
