package docs

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// The code of docs/outages.md.

var errTooManyRequests, errNoConnection = errors.New("429"), errors.New("no connection")

func TestOutages(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		start, charged := time.Now(), 0
		charge := func(context.Context, *ladder.Delivery) (time.Duration, error) {
			switch since := time.Since(start); {
			case since < time.Minute:
				return time.Minute, errTooManyRequests
			case since < 5*time.Minute:
				return 0, errNoConnection
			}
			charged++
			return 0, nil
		}
		b.Consume(payments(), func(ctx context.Context, d *ladder.Delivery) error { return pay(ctx, d, charge) })
		for range 1000 {
			b.Enqueue("payments", amqp.Publishing{Timestamp: start})
		}
		b.Drain()
		assert.InDelta(t, 475, charged, 25, "five minutes at the rate, after the next probe")
		failed := b.Failed("payments")
		require.Len(t, failed, 1000-charged)
		assert.Contains(t, failed[0].Failure.Reason, "ladder: message is too old")
	})
}

func pay(ctx context.Context, d *ladder.Delivery, charge func(context.Context, *ladder.Delivery) (time.Duration, error)) error {
	// docs: begin
	wait, err := charge(ctx, d)
	switch {
	case errors.Is(err, errTooManyRequests):
		return ladder.UnavailableFor(err, wait) // wait is the provider's Retry-After
	case errors.Is(err, errNoConnection):
		return ladder.Unavailable(err)
	default:
		return err
	}
	// docs: end
}

func payments() ladder.ConsumerConfig {
	config := ladder.ConsumerConfig{Connection: &ladder.Connection{Logger: slog.New(slog.DiscardHandler)}, Queue: "payments"}
	// docs: begin
	config.RateLimit = ladder.Rate{Messages: 100, Per: time.Minute}
	// docs: end
	// docs: begin
	config.MaxAge = 10 * time.Minute
	// docs: end
	return config
}

func TestKeyKeepsCustomersApart(t *testing.T) {
	t.Parallel()
	config := ladder.ConsumerConfig{Connection: &ladder.Connection{Logger: slog.New(slog.DiscardHandler)}, Queue: "hooks"}
	// docs: begin
	config.Key = func(d *ladder.Delivery) string {
		return fmt.Sprint(d.Headers["customer"]) // text or number
	}
	config.HandlerTimeout = 10 * time.Second
	// docs: end
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	var called []string
	laddertest.Run(t, l, func(_ *testing.T, b *laddertest.Broker) {
		b.Consume(config, func(_ context.Context, d *ladder.Delivery) error {
			called = append(called, config.Key(d))
			return ladder.UnavailableFor(errTooManyRequests, time.Hour)
		})
		for _, customer := range []any{"7", int8(7), uint8(7), int16(7), int32(7), int64(7), int32(8), "8", "b"} {
			b.Enqueue("hooks", amqp.Publishing{Headers: amqp.Table{"customer": customer}})
		}
		b.Advance(time.Minute)
	})
	assert.Equal(t, []string{"7", "8", "b"}, called, "a number has the same key as its text")
}

func TestKeyLimitSpacesACustomersCalls(t *testing.T) {
	t.Parallel()
	config := ladder.ConsumerConfig{Connection: &ladder.Connection{Logger: slog.New(slog.DiscardHandler)}, Queue: "hooks"}
	config.Key = func(d *ladder.Delivery) string { return d.Type }
	// docs: begin
	config.KeyLimit = func(customer string) ladder.Limit {
		if customer == "acme" {
			return ladder.Limit{Rate: ladder.Rate{Messages: 5}, Concurrency: 2}
		}
		return ladder.Limit{} // no limit
	}
	// docs: end
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	calls := map[string]int{}
	laddertest.Run(t, l, func(_ *testing.T, b *laddertest.Broker) {
		b.Consume(config, func(_ context.Context, d *ladder.Delivery) error {
			calls[d.Type]++
			return nil
		})
		for range 100 {
			b.Enqueue("hooks", amqp.Publishing{Type: "acme"})
			b.Enqueue("hooks", amqp.Publishing{Type: "globex"})
		}
		b.Advance(10*time.Second - time.Millisecond)
	})
	assert.Equal(t, map[string]int{"acme": 50, "globex": 100}, calls)
}

// Each of 300 customers has one message, and the dependency that they share is down for an hour.
func TestCallsOfKeysThatShareADependency(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	for want, key := range map[int]func(*ladder.Delivery) string{130: nil, 9100: func(d *ladder.Delivery) string { return d.MessageId }} {
		laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
			t.Helper()
			calls, quiet := 0, &ladder.Connection{Logger: slog.New(slog.DiscardHandler)}
			b.Consume(ladder.ConsumerConfig{Connection: quiet, Queue: "mailer", Key: key}, func(context.Context, *ladder.Delivery) error {
				calls++
				return ladder.Unavailable(errNoConnection)
			})
			for customer := range 300 {
				b.Enqueue("mailer", amqp.Publishing{MessageId: fmt.Sprint(customer)})
			}
			b.Advance(time.Hour)
			assert.InEpsilon(t, want, calls, 0.05)
			assert.Empty(t, b.Failed("mailer"))
		})
	}
}
