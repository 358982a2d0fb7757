package docs

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/laddertest"
)

// The code of docs/observability.md for logs and error trackers, the cookbook's middleware, and the
// last attempt in docs/retries.md.

// docs: begin
type failureReporter struct {
	ladder.NopObserver
	report func(error) // your tracker's function, which must return quickly
}

func (r failureReporter) Handled(_ context.Context, e ladder.HandleEvent) {
	if e.Outcome == ladder.OutcomeFailed {
		r.report(fmt.Errorf("message %s of %s: %w", e.MessageID, e.Queue, e.Err))
	}
}

// docs: end

func logCalls(logger *slog.Logger, next ladder.Handler) ladder.Handler {
	return func(ctx context.Context, d *ladder.Delivery) error {
		err := next(ctx, d)
		logger.InfoContext(ctx, "handled", "id", d.MessageId, "attempt", d.Attempt, "error", err)
		return err
	}
}

func textLogger(out io.Writer) *slog.Logger { return slog.New(slog.NewTextHandler(out, nil)) }

func TestAFailingMessageIsLoggedAndReported(t *testing.T) {
	t.Parallel()
	laddertest.Run(t, fixture.MustLadder(t, ladder.Config{}), func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		var log, calls, last bytes.Buffer
		var reported []error
		rabbit := &ladder.Connection{
			Logger:   textLogger(&log),
			Observer: failureReporter{report: func(err error) { reported = append(reported, err) }},
		}
		policy := ladder.FixedSteps{time.Minute}
		handle := func(_ context.Context, d *ladder.Delivery) error {
			err := errors.New("no such mailbox")
			logger := textLogger(&last)
			if _, retry := policy.Next(d.Attempt, err); err != nil && !retry {
				logger.Error("giving up", "attempt", d.Attempt)
			}
			return err
		}
		b.Consume(ladder.ConsumerConfig{Connection: rabbit, Queue: "mailer", Retry: policy}, logCalls(textLogger(&calls), handle))
		b.Enqueue("mailer", amqp.Publishing{MessageId: "17"})
		b.Drain()

		assert.Regexp(t, `^.*"giving up" attempt=2\n$`, last.String())
		assert.Regexp(t, `id=17 attempt=1 .*\n.*id=17 attempt=2 `, calls.String())
		assert.Regexp(t, `level=WARN .*will be retried.*\n.*level=ERROR .*failed queue`, log.String())
		require.Len(t, reported, 1)
		assert.EqualError(t, reported[0], "message 17 of mailer: no such mailbox")
	})
}
