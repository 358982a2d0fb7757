package cookbook

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// failForGood lets a message fail twice in the queue mailer. The handler consumes the failed queue.
func failForGood(t *testing.T, handler ladder.Handler, startsFirst bool) *site {
	t.Helper()
	s := newSite(t)
	handlers := map[string]ladder.Handler{
		"mailer":        func(context.Context, *ladder.Delivery) error { return errors.New("no such mailbox") },
		"mailer.failed": handler,
	}
	queues := []string{"mailer", "mailer.failed"}
	if startsFirst {
		slices.Reverse(queues)
	}
	for _, queue := range queues {
		s.consume(t, ladder.ConsumerConfig{Connection: s.rabbit, Queue: queue, Retry: ladder.FixedSteps{0}}, handlers[queue])
	}
	require.NoError(t, s.ch.PublishWithContext(t.Context(), "", "mailer", false, false, amqp.Publishing{Body: []byte("order 17")}))
	return s
}

func TestActionAfterTheLastAttemptIsRepeated(t *testing.T) {
	t.Parallel()
	const failures = 3
	for _, startsFirst := range []bool{false, true} {
		var count atomic.Int64
		calls := make(chan *ladder.Delivery, 100)
		failForGood(t, func(_ context.Context, d *ladder.Delivery) error {
			calls <- d
			if count.Add(1) <= failures {
				return ladder.RetryAfter(time.Millisecond)
			}
			return nil
		}, startsFirst)
		for range failures + 1 {
			d := next(t, calls)
			assert.Equal(t, "order 17", string(d.Body))
			assert.Equal(t, 1, d.Attempt)
			require.NotNil(t, d.Failure)
			assert.Equal(t, "no such mailbox", d.Failure.Reason)
		}
	}
}

func TestPlainErrorAfterTheLastAttemptIsRetried(t *testing.T) {
	t.Parallel()
	var count atomic.Int64
	s := failForGood(t, func(context.Context, *ladder.Delivery) error {
		count.Add(1)
		return errors.New("the database is busy")
	}, false)
	assert.Equal(t, "order 17", string(s.take(t, "mailer.failed.failed").Body))
	assert.EqualValues(t, 2, count.Load())
}
