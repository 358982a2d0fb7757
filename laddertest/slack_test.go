//nolint:thelper // they are tests
package laddertest_test

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// A slackConsumer consumes the queue "work", which has a MaxAge of ten minutes.
type slackConsumer struct {
	ladder.NopObserver

	results    []error // of the first calls; later calls succeed
	deliveries []*ladder.Delivery
	calledAt   []time.Time
	events     []ladder.HandleEvent
}

const slackMaxAge = 10 * time.Minute

func consumeWithMaxAge(b *laddertest.Broker, results ...error) *slackConsumer {
	c := &slackConsumer{results: results}
	b.Consume(ladder.ConsumerConfig{
		Connection: &ladder.Connection{Logger: slog.New(slog.DiscardHandler), Observer: c},
		Queue:      "work", Destinations: []string{"work"}, MaxAge: slackMaxAge,
	}, c.handle)
	b.BindExchange("work", "events", "#")
	return c
}

func (c *slackConsumer) handle(_ context.Context, d *ladder.Delivery) error {
	call := len(c.deliveries)
	c.deliveries = append(c.deliveries, d)
	c.calledAt = append(c.calledAt, time.Now())
	if call < len(c.results) {
		return c.results[call]
	}
	return nil
}

func (c *slackConsumer) Handled(_ context.Context, e ladder.HandleEvent) {
	c.events = append(c.events, e)
}

func TestSlackIsNeitherAgeNorLateness(t *testing.T) {
	t.Parallel()
	const (
		count    = 500
		rounding = 2 * time.Second // a unit, and the fraction that a timestamp lacks
	)
	withSlack := []ladder.PublishOption{ladder.WithSlack(time.Hour)}
	for name, c := range map[string]struct {
		slack     float64
		options   []ladder.PublishOption
		exchange  string
		timestamp time.Time
	}{
		"Slack":                       {slack: 0.01},
		"Slack and an exchange":       {slack: 0.01, exchange: "events"},
		"Slack and an own Timestamp":  {slack: 0.01, timestamp: time.Date(1999, 1, 1, 0, 0, 0, 0, time.UTC)},
		"WithSlack":                   {options: withSlack},
		"WithSlack and an exchange":   {options: withSlack, exchange: "events"},
		"WithSlack beyond the config": {slack: 0.0001, options: withSlack},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			runOn(t, ladder.Config{Slack: c.slack}, func(t *testing.T, b *laddertest.Broker) {
				consumer := consumeWithMaxAge(b)
				p := b.PublisherWith(ladder.PublisherConfig{Exchange: c.exchange})
				r := rand.New(rand.NewPCG(1, 2))
				for range count {
					time.Sleep(time.Duration(r.Int64N(int64(time.Second))))
					delay := 48*time.Hour + time.Duration(r.Int64N(int64(72*time.Hour)))
					require.NoError(t, p.PublishDelayed(t.Context(), "work", delay, amqp.Publishing{Timestamp: c.timestamp}, c.options...))
				}
				b.Advance(7 * 24 * time.Hour)

				require.Len(t, consumer.deliveries, count)
				beyondMaxAge := 0
				for i, d := range consumer.deliveries {
					now := consumer.calledAt[i]
					assert.WithinRange(t, d.FirstDue, now.Add(-rounding), now)
					assert.Equal(t, now.Sub(d.FirstDue), consumer.events[i].Lateness)
					assert.Equal(t, now.Sub(d.NotBefore), d.Lateness)
					if d.Lateness > slackMaxAge {
						beyondMaxAge++
					}
				}
				assert.Greater(t, beyondMaxAge, count/4)
			})
		})
	}
}

func TestFirstDueIsTheDueTimeWithoutSlack(t *testing.T) {
	t.Parallel()
	for _, unit := range []time.Duration{10 * time.Millisecond, time.Second, time.Minute} {
		runOn(t, ladder.Config{Unit: unit, Levels: 12}, func(t *testing.T, b *laddertest.Broker) {
			c := consumeWithMaxAge(b)
			r := rand.New(rand.NewPCG(1, 2))
			for range 500 {
				b.Advance(time.Duration(r.Int64N(int64(time.Second))))
				publish(t, b, "work", time.Duration(r.Int64N(int64(4000*unit))), "")
			}
			b.Drain()
			require.Len(t, c.deliveries, 500)
			for i, d := range c.deliveries {
				assert.Equal(t, d.NotBefore, d.FirstDue)
				assert.Equal(t, d.Lateness, c.events[i].Lateness)
			}
		})
	}
}

// With this ladder, a delay of 30 hours takes 2^17 seconds, and could have taken 37.5 hours.
var muchSlack = ladder.Config{Slack: 0.25}

const (
	requestedDelay = 30 * time.Hour
	actualDelay    = (1 << 17) * time.Second
)

func TestWaitInTheQueueCountsAfterSlack(t *testing.T) {
	t.Parallel()
	for wait, want := range map[time.Duration]ladder.Outcome{
		slackMaxAge - time.Second: ladder.OutcomeHandled,
		slackMaxAge:               ladder.OutcomeFailed,
	} {
		runOn(t, muchSlack, func(t *testing.T, b *laddertest.Broker) {
			b.Bind("work", "work")
			publish(t, b, "work", requestedDelay, "")
			b.Advance(actualDelay + wait)
			c := consumeWithMaxAge(b)
			b.Drain()
			require.Len(t, c.events, 1)
			assert.Equal(t, want, c.events[0].Outcome)
			assert.Equal(t, wait, c.events[0].Lateness)
		})
	}
}

func TestFirstDueAfterSlackIsTheSameAtEachDelivery(t *testing.T) {
	t.Parallel()
	runOn(t, muchSlack, func(t *testing.T, b *laddertest.Broker) {
		c := consumeWithMaxAge(b, errDown, ladder.RetryAfter(time.Minute))
		b.LoseAcks(1)
		arrival := time.Now().Add(actualDelay)
		publish(t, b, "work", requestedDelay, "")
		b.Drain()
		require.Len(t, c.deliveries, 4)
		assert.True(t, c.deliveries[1].Redelivered)
		for _, d := range c.deliveries {
			assert.WithinDuration(t, arrival, d.FirstDue, 0)
		}
	})
}

func TestSlackOfARetryIsAgeButNoLateness(t *testing.T) {
	t.Parallel()
	runOn(t, muchSlack, func(t *testing.T, b *laddertest.Broker) {
		c := consumeWithMaxAge(b, ladder.RetryAfter(220*time.Second))
		publish(t, b, "work", 0, "")
		b.Drain()
		require.Len(t, c.deliveries, 2)
		assert.Equal(t, 36*time.Second, c.deliveries[1].Lateness)
		assert.Equal(t, 256*time.Second, time.Since(c.deliveries[1].FirstDue))
		assert.Zero(t, c.events[1].Lateness)
	})
}

func TestSlackMakesNoRetryTooOld(t *testing.T) {
	t.Parallel()
	for delay := slackMaxAge / 2; delay < slackMaxAge; delay += time.Second {
		runOn(t, muchSlack, func(t *testing.T, b *laddertest.Broker) {
			consumeWithMaxAge(b, ladder.RetryAfter(delay))
			publish(t, b, "work", 0, "")
			b.Drain()
			assert.Empty(t, b.Failed("work"), "after %v", delay)
		})
	}
}
