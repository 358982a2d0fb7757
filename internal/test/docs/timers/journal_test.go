package timers

import (
	"context"
	"errors"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/timer"
	"github.com/rabbitladder/ladder/timer/timertest"
)

// A webhooks service retries through timers, as docs/reference/timers.md shows.
type webhooks struct {
	timers *timer.Timers
	pool   timer.DB
	post   func(context.Context, []byte) error
}

// docs: begin

// send handles a webhook. Its header "key" has a text such as "shop-7/order-17".
func (s *webhooks) send(ctx context.Context, d *ladder.Delivery) error {
	if s.post(ctx, d.Body) == nil {
		return nil
	}
	key, _ := d.Headers["key"].(string)
	_, err := s.timers.Schedule(ctx, s.pool, timer.Timer{
		Destination: d.Destination, Key: key, Delay: time.Hour,
		Headers: map[string]string{"key": key}, Body: d.Body,
	})
	return err
}

// docs: end

func TestARetryThroughATimerCanBeHurriedAndCancelled(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
		const key = "shop-7/order-17"
		calls := 0
		s := &webhooks{timers: timertest.New(t, b, timer.Config{}), post: func(context.Context, []byte) error {
			calls++
			return errors.New("down")
		}}
		b.Consume(ladder.ConsumerConfig{Queue: "hooks", Destinations: []string{"webhook"}}, s.send)
		require.NoError(t, b.Publisher().Publish(t.Context(), "webhook", amqp.Publishing{Headers: amqp.Table{"key": key}}))
		b.Advance(time.Minute)
		_, err := s.timers.Move(t.Context(), nil, "webhook", key, time.Now())
		require.NoError(t, err)
		b.Advance(time.Minute)
		assert.Equal(t, 2, calls)
		_, err = s.timers.Cancel(t.Context(), nil, "webhook", key)
		require.NoError(t, err)
		b.Advance(24 * time.Hour)
		assert.Equal(t, 2, calls)
	})
}
