//nolint:thelper // the functions passed to laddertest.Run are tests, not helpers
package laddertest_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

func TestDelayBeyondHorizonIsRefused(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		err := b.Publisher().PublishDelayed(t.Context(), "mail.due", 400*24*time.Hour, amqp.Publishing{})
		require.ErrorIs(t, err, ladder.ErrDelayTooLong)
		err = b.Publisher().PublishDelayed(t.Context(), "mail.*", 0, amqp.Publishing{})
		require.ErrorIs(t, err, ladder.ErrInvalidDestination)
		err = b.Publisher().PublishDelayed(t.Context(), "mail.due", 0, amqp.Publishing{Headers: amqp.Table{"big": strings.Repeat("x", 128<<10)}})
		require.ErrorIs(t, err, ladder.ErrInvalidMessage)
		err = b.PublisherWith(ladder.PublisherConfig{MaxMessageBytes: 10}).PublishDelayed(t.Context(), "mail.due", 0, amqp.Publishing{Body: make([]byte, 11)})
		require.ErrorIs(t, err, ladder.ErrMessageTooLarge)
		closed := b.Publisher()
		require.NoError(t, closed.Close(t.Context()))
		require.ErrorIs(t, closed.PublishDelayed(t.Context(), "mail.due", 0, amqp.Publishing{}), ladder.ErrClosed)
		assert.Empty(t, b.Published())
	})
}

// TestRoundedUp shows that rounding makes a message late by less than one unit.
func TestRoundedUp(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		handler := newRecorder()
		b.Consume(ladder.ConsumerConfig{Queue: "mails", Destinations: []string{"mail.due"}}, handler.handle)
		publish(t, b, "mail.due", 1250*time.Millisecond, "hello")
		b.Drain()
		assert.Equal(t, []record{{2 * time.Second, "mails", "hello", 1, 750 * time.Millisecond}}, handler.seen)
		assert.Equal(t, 1250*time.Millisecond, b.Published()[0].Delay)
	})
}

// A holding queue would deliver the message on time, but a publisher can always fall back to the
// levels. A test therefore sees the latest time.
func TestMaxHoldingDelayKeepsTheRounding(t *testing.T) {
	t.Parallel()
	for _, limit := range []time.Duration{0, time.Hour, -1} {
		l, err := ladder.New(ladder.Config{MaxHoldingDelay: limit})
		require.NoError(t, err)
		laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
			handler := newRecorder()
			b.Consume(ladder.ConsumerConfig{Queue: "mails", Destinations: []string{"mail.due"}}, handler.handle)
			const messages = 10 // a publisher begins to hold after five seconds
			for range messages {
				publish(t, b, "mail.due", 1250*time.Millisecond, "hello")
				b.Drain()
			}
			require.Len(t, handler.seen, messages)
			for i, seen := range handler.seen {
				assert.Equal(t, time.Duration(i+1)*2*time.Second, seen.after, limit)
			}
		})
	}
}

func TestPublishAt(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		handler := newRecorder()
		b.Consume(ladder.ConsumerConfig{Queue: "mails", Destinations: []string{"mail.due"}}, handler.handle)
		time.Sleep(time.Hour)
		require.NoError(t, b.Publisher().PublishAt(t.Context(), "mail.due", handler.start, amqp.Publishing{Body: []byte("passed")}))
		require.NoError(t, b.Publisher().PublishAt(t.Context(), "mail.due", handler.start.Add(25*time.Hour), amqp.Publishing{Body: []byte("tomorrow")}))
		b.Drain()
		assert.Equal(t, []record{{time.Hour, "mails", "passed", 1, time.Hour}, {25 * time.Hour, "mails", "tomorrow", 1, 0}}, handler.seen)
		assert.Zero(t, b.Published()[0].Delay)
		assert.Equal(t, 24*time.Hour, b.Published()[1].Delay)
	})
}

// TestPublishedDecimal sends a header that has another form on the wire, because of streams.
func TestPublishedDecimal(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		price := amqp.Decimal{Scale: 2, Value: 1999}
		b.Consume(ladder.ConsumerConfig{Queue: "mails", Destinations: []string{"mail.due"}}, func(_ context.Context, d *ladder.Delivery) error {
			assert.Equal(t, price, d.Headers["price"])
			return ladder.Permanent(errors.New("too dear"))
		})
		require.NoError(t, b.Publisher().PublishDelayed(t.Context(), "mail.due", time.Hour, amqp.Publishing{Headers: amqp.Table{"price": price}}))
		b.Drain()
		for _, m := range b.Published() {
			assert.Equal(t, price, m.Publishing.Headers["price"])
		}
		assert.Equal(t, price, b.Failed("mails")[0].Headers["price"])
	})
}

// TestNotBeforeIsTheInstantAskedFor publishes at different fractions of a second: formats with
// whole seconds must not round the due time.
func TestNotBeforeIsTheInstantAskedFor(t *testing.T) {
	t.Parallel()
	python, err := ladder.Celery(ladder.CeleryConfig{})
	require.NoError(t, err)
	for _, l := range []*ladder.Ladder{ladder.NServiceBusV2(), python} {
		laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
			var due, got []time.Time
			b.Consume(ladder.ConsumerConfig{Queue: "shop", Destinations: []string{"shop"}}, func(_ context.Context, d *ladder.Delivery) error {
				got = append(got, d.NotBefore)
				return nil
			})
			for _, fraction := range []time.Duration{0, 1, 123_456_789, 999_999_999} {
				for _, delay := range []time.Duration{0, time.Second, 42 * time.Second, 1300 * time.Millisecond, 24 * time.Hour} {
					time.Sleep(fraction - time.Duration(time.Now().Nanosecond()) + time.Second)
					publish(t, b, "shop", delay, "x")
					due = append(due, time.Now().Add(delay).Truncate(time.Millisecond))
					if delay == 42*time.Second {
						if seconds, ok := b.Published()[len(due)-1].Publishing.Headers["NServiceBus.Transport.RabbitMQ.DelayInSeconds"]; ok {
							assert.Equal(t, int32(42), seconds)
						}
					}
				}
			}
			b.Drain()
			for i := range due {
				due[i] = due[i].Local()
			}
			assert.ElementsMatch(t, due, got)
		})
	}
}

func TestPublisherIsHealthyUntilClosed(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		p := b.Publisher()
		require.NoError(t, p.Healthy())
		require.NoError(t, p.Close(t.Context()))
		require.ErrorIs(t, p.Healthy(), ladder.ErrClosed)
	})
}

func TestEnqueuedMessageIsRetried(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		handler := newRecorder()
		handler.failures = 3
		b.Consume(ladder.ConsumerConfig{Queue: "orders", Retry: ladder.FixedSteps{time.Minute, time.Hour}}, handler.handle)
		msg := amqp.Publishing{Body: []byte("17"), Headers: amqp.Table{"shop": "eu"}}
		b.Enqueue("orders", msg)
		msg.Body[0], msg.Headers["shop"] = '0', "changed"
		assert.Empty(t, b.Published())
		b.Drain()

		assert.Equal(t, []time.Duration{0, time.Minute, time.Minute + time.Hour}, handler.instants())
		failed := b.Failed("orders")
		require.Len(t, failed, 1)
		assert.Equal(t, "17", string(failed[0].Body))
		assert.Equal(t, "eu", failed[0].Headers["shop"])
		assert.Equal(t, "orders", failed[0].Destination)
	})
}

func TestEnqueuedMessageKeepsItsExchangeAndKey(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		var seen []*ladder.Delivery
		b.Consume(ladder.ConsumerConfig{Queue: "billing", Retry: ladder.FixedSteps{time.Minute}}, ladder.Mux{
			"order.*": func(_ context.Context, d *ladder.Delivery) error {
				seen = append(seen, d)
				return assert.AnError
			},
		}.Handle)
		b.EnqueueFrom("billing", "shop", "order.created", amqp.Publishing{UserId: "alice"})
		b.Drain()
		seen = append(seen, b.Failed("billing")...)
		require.Len(t, seen, 3)
		for _, d := range seen {
			assert.Equal(t, []string{"shop", "order.created", "order.created", "alice"}, []string{d.Exchange, d.RoutingKey, d.Destination, d.UserId})
		}
		assert.Empty(t, b.Parked())
	})
}

func TestEnqueueKeepsTheOrderAndWaitsForAConsumer(t *testing.T) {
	t.Parallel()
	run(t, func(t *testing.T, b *laddertest.Broker) {
		b.Bind("orders", "order.placed")
		b.Enqueue("orders", amqp.Publishing{Body: []byte("first")})
		publish(t, b, "order.placed", 0, "second")
		b.Enqueue("orders", amqp.Publishing{Body: []byte("third")})
		b.Drain()
		var bodies []string
		b.Consume(ladder.ConsumerConfig{Queue: "orders"}, func(_ context.Context, d *ladder.Delivery) error {
			if bodies = append(bodies, string(d.Body)); len(bodies) == 1 {
				b.Enqueue("orders", amqp.Publishing{Body: []byte("from a handler")})
			}
			return nil
		})
		b.Drain()
		assert.Equal(t, []string{"first", "second", "third", "from a handler"}, bodies)
	})
}
