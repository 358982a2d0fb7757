package timertest_test

import (
	"context"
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

// The first call passes its message on twice, as after a lost confirm.
func TestFirstTimeOfAFollowUp(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		to          string
		isRetry     bool // the first call has no effect
		isRepeated  bool // the original arrives twice
		wantEffects []string
		wantFailed  int
	}{
		"for another destination":           {to: "review", isRepeated: true, wantEffects: []string{"paid", "review"}},
		"as a retry":                        {to: "paid", isRetry: true, wantEffects: []string{"paid"}},
		"as a retry of a repeated original": {to: "paid", isRetry: true, isRepeated: true, wantEffects: []string{"paid"}, wantFailed: 2},
		"as the next round":                 {to: "paid", wantEffects: []string{"paid"}, wantFailed: 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, err := ladder.New(ladder.Config{})
			require.NoError(t, err)
			laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
				timers := timertest.New(t, b, timer.Config{})
				var calls int
				var effects []string
				config := ladder.ConsumerConfig{Queue: "orders", Destinations: []string{"paid", "review"}}
				b.Consume(config, func(ctx context.Context, d *ladder.Delivery) error {
					calls++
					if calls == 1 {
						assert.NoError(t, b.Publisher().PublishDelayed(ctx, c.to, time.Hour, d.Publishing()))
						assert.NoError(t, b.Publisher().PublishDelayed(ctx, c.to, time.Hour, d.Publishing()))
					}
					if calls == 1 && c.isRetry {
						return nil
					}
					first, err := timers.FirstTime(ctx, nil, d.Queue, d.MessageId)
					if first {
						effects = append(effects, d.Destination)
					}
					return err
				})
				if c.isRepeated {
					b.LoseAcks(1)
				}
				require.NoError(t, b.Publisher().Publish(t.Context(), "paid", amqp.Publishing{MessageId: "17"}))
				b.Drain()
				assert.Equal(t, c.wantEffects, effects)
				require.Len(t, b.Failed("orders"), c.wantFailed)
				for _, d := range b.Failed("orders") {
					assert.Equal(t, 1, d.Attempt)
					assert.Contains(t, d.Failure.Reason, "give each round its own MessageId")
				}
			})
		})
	}
}

func TestFirstTimeFailsLaterCopiesForOneQueue(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
		timers := timertest.New(t, b, timer.Config{})
		b.Consume(ladder.ConsumerConfig{Queue: "orders", Destinations: []string{"paid"}}, func(ctx context.Context, d *ladder.Delivery) error {
			return b.Publisher().PublishBatch(ctx, []ladder.Message{
				{Destination: "remind", Delay: time.Hour, Publishing: d.Publishing()},
				{Destination: "remind", Delay: 2 * time.Hour, Publishing: d.Publishing()},
				{Destination: "review", Delay: 3 * time.Hour, Publishing: d.Publishing()},
			})
		})
		effects := map[string]int{}
		consume := func(queue string, idOf func(*ladder.Delivery) string) {
			b.Consume(ladder.ConsumerConfig{Queue: queue, Destinations: []string{"remind", "review"}}, func(ctx context.Context, d *ladder.Delivery) error {
				first, err := timers.FirstTime(ctx, nil, d.Queue, idOf(d))
				if first {
					effects[d.Queue]++
				}
				return err
			})
		}
		consume("by-id", func(d *ladder.Delivery) string { return d.MessageId })
		consume("by-time", func(d *ladder.Delivery) string { return d.MessageId + d.FirstDue.String() })
		require.NoError(t, b.Publisher().Publish(t.Context(), "paid", amqp.Publishing{MessageId: "17"}))
		b.Drain()
		assert.Equal(t, map[string]int{"by-id": 1, "by-time": 3}, effects)
		assert.Empty(t, b.Failed("by-time"))
		require.Len(t, b.Failed("by-id"), 2)
		for _, d := range b.Failed("by-id") {
			assert.Equal(t, 1, d.Attempt)
			assert.Contains(t, d.Failure.Reason, "give each copy its own ID")
		}
	})
}
