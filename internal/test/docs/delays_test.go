package docs

import (
	"context"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// The code of docs/delays.md.

// docs: begin
func runMailer(ctx context.Context, url string, handle ladder.Handler) error {
	l, err := ladder.New(ladder.Config{})
	if err != nil {
		return err
	}
	rabbit := &ladder.Connection{URLs: []string{url}}
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
	if err != nil {
		return err
	}
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
		Connection:   rabbit,
		Queue:        "mailer",
		Destinations: []string{"order.reminder"},
	})
	if err != nil {
		return err
	}
	once := ladder.Task(func(ctx context.Context) error {
		return publisher.PublishDelayed(ctx, "order.reminder", 5*time.Second, amqp.Publishing{Body: []byte("17")})
	})
	return ladder.Run(ctx, publisher, consumer.With(handle), once)
}

// docs: end

func TestDelay(t *testing.T) {
	t.Parallel()
	url := brokertest.VHost(t)
	ctx, stop := context.WithTimeout(t.Context(), 3*testwait.Limit)
	defer stop()
	start, got := time.Now(), ""
	require.NoError(t, runMailer(ctx, url, func(_ context.Context, d *ladder.Delivery) error {
		assert.GreaterOrEqual(t, time.Since(start), 5*time.Second, brokertest.LostOrEarly)
		got = string(d.Body)
		stop()
		return nil
	}))
	assert.Equal(t, "17", got)
}
