package middleware_test

import (
	"context"
	"errors"
	"log/slog"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/middleware"
)

var discard = slog.New(slog.DiscardHandler)

func TestMiddlewareKeepsUnavailable(t *testing.T) {
	t.Parallel()
	for name, wrap := range map[string]func(ladder.Handler) ladder.Handler{
		"AwaitDue":      middleware.AwaitDue,
		"Deduplicate":   middleware.Deduplicate(&fakeClaimer{first: true}, discard),
		"Release fails": middleware.Deduplicate(&fakeClaimer{first: true, releaseErr: errors.New("no database")}, discard),
	} {
		synctest.Test(t, func(t *testing.T) {
			d := dedupDelivery("m")
			d.NotBefore = time.Now().Add(time.Second) // AwaitDue waits
			err := wrap(func(context.Context, *ladder.Delivery) error { return ladder.UnavailableFor(errTest, time.Minute) })(t.Context(), d)
			wait, ok := ladder.AsUnavailable(err)
			assert.True(t, ok, name)
			assert.Equal(t, time.Minute, wait, name)
		})
	}
}

// An outageClaimer calls down before each claim.
type outageClaimer struct {
	laddertest.Claimer
	down func() error
}

func (c *outageClaimer) Claim(ctx context.Context, key, holder string) (bool, error) {
	if err := c.down(); err != nil {
		return false, err
	}
	return c.Claimer.Claim(ctx, key, holder)
}

// TestOutageBehindMiddleware has more probes than messages, so each probe must release its claim.
func TestOutageBehindMiddleware(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	for _, failing := range []string{"handler", "claimer"} {
		t.Run(failing, func(t *testing.T) {
			t.Parallel()
			laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
				const messages, outage = 20, 30 * time.Minute
				start, failures := time.Now(), 0
				call := func(who string) error {
					if who != failing || time.Since(start) >= outage {
						return nil
					}
					failures++
					return ladder.Unavailable(errTest)
				}
				claimer := &outageClaimer{down: func() error { return call("claimer") }}
				handler := func(context.Context, *ladder.Delivery) error { return call("handler") }
				b.Consume(ladder.ConsumerConfig{Connection: &ladder.Connection{Logger: discard}, Queue: "work"},
					middleware.AwaitDue(middleware.Deduplicate(claimer, discard)(handler)))
				for i := range messages {
					b.Enqueue("work", amqp.Publishing{MessageId: strconv.Itoa(i)})
				}
				b.Advance(outage + 30*time.Second)
				assert.Len(t, claimer.Completed(), messages)
				assert.Empty(t, b.Failed("work"))
				assert.Less(t, failures, 100, "the consumer holds back")
			})
		})
	}
}
