package middleware_test

import (
	"bytes"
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
	"github.com/rabbitladder/ladder/middleware"
)

var errTest = errors.New("a handler's error")

func withoutTime(_ []string, a slog.Attr) slog.Attr {
	if a.Key == slog.TimeKey {
		return slog.Attr{}
	}
	return a
}

// A fakeClaimer returns the configured results and records its calls.
type fakeClaimer struct {
	first                                bool
	claimErr, completeErr, releaseErr    error
	calls                                []string
	completeCtxErr, releaseCtxErr        error
	completeHasDeadline, releaseDeadline bool
}

func (c *fakeClaimer) Claim(_ context.Context, key, _ string) (bool, error) {
	c.calls = append(c.calls, "claim "+key)
	return c.first, c.claimErr
}

func (c *fakeClaimer) Complete(ctx context.Context, key, _ string) error {
	c.calls = append(c.calls, "complete "+key)
	c.completeCtxErr = ctx.Err()
	_, c.completeHasDeadline = ctx.Deadline()
	return c.completeErr
}

func (c *fakeClaimer) Release(ctx context.Context, key, _ string) error {
	c.calls = append(c.calls, "release "+key)
	c.releaseCtxErr = ctx.Err()
	_, c.releaseDeadline = ctx.Deadline()
	return c.releaseErr
}

func TestDeduplicate(t *testing.T) {
	t.Parallel()
	var (
		errClaim   = errors.New("no database")
		errRelease = errors.New("no database any more")
		held       = fmt.Errorf("by someone: %w", middleware.ErrClaimHeld)
	)
	for name, tc := range map[string]struct {
		claimer fakeClaimer
		id      string
		result  error

		handled bool
		errs    []error // nil for none
		calls   []string
		logged  string
	}{
		"first":                {claimer: fakeClaimer{first: true}, id: "m", handled: true, calls: []string{"claim q/m", "complete q/m"}},
		"handled already":      {id: "m", calls: []string{"claim q/m"}, logged: `level=INFO msg="ladder: duplicate acknowledged" key=q/m attempt=2` + "\n"},
		"held":                 {claimer: fakeClaimer{claimErr: held}, id: "m", errs: []error{held}, calls: []string{"claim q/m"}},
		"claim fails":          {claimer: fakeClaimer{claimErr: errClaim}, id: "m", errs: []error{errClaim}, calls: []string{"claim q/m"}, logged: `level=ERROR msg="ladder: claiming a message failed" key=q/m error="no database"` + "\n"},
		"claim fails, true":    {claimer: fakeClaimer{first: true, claimErr: errClaim}, id: "m", errs: []error{errClaim}, calls: []string{"claim q/m"}, logged: `level=ERROR msg="ladder: claiming a message failed" key=q/m error="no database"` + "\n"},
		"handler fails":        {claimer: fakeClaimer{first: true}, id: "m", result: errTest, handled: true, errs: []error{errTest}, calls: []string{"claim q/m", "release q/m"}},
		"release fails too":    {claimer: fakeClaimer{first: true, releaseErr: errRelease}, id: "m", result: errTest, handled: true, errs: []error{errTest, errRelease}, calls: []string{"claim q/m", "release q/m"}},
		"complete fails":       {claimer: fakeClaimer{first: true, completeErr: errClaim}, id: "m", handled: true, calls: []string{"claim q/m", "complete q/m"}, logged: `level=ERROR msg="ladder: completing a claim failed" key=q/m error="no database"` + "\n"},
		"no message id":        {handled: true},
		"no message id, fails": {result: errTest, handled: true, errs: []error{errTest}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var log bytes.Buffer
			logger := slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{ReplaceAttr: withoutTime}))
			handled := false
			err := middleware.Deduplicate(&tc.claimer, logger)(func(context.Context, *ladder.Delivery) error {
				handled = true
				return tc.result
			})(t.Context(), dedupDelivery(tc.id))
			assert.Equal(t, tc.handled, handled)
			assert.Equal(t, tc.calls, tc.claimer.calls)
			assert.Equal(t, tc.logged, log.String())
			if tc.errs == nil {
				require.NoError(t, err)
			}
			for _, want := range tc.errs {
				require.ErrorIs(t, err, want)
			}
		})
	}
}

func dedupDelivery(id string) *ladder.Delivery {
	return &ladder.Delivery{MessageId: id, Queue: "q", Attempt: 2}
}

// TestDeduplicateHeldComesAgain shows that a message claimed by another handler is retried after
// ten seconds, without counting an attempt.
func TestDeduplicateHeldComesAgain(t *testing.T) {
	t.Parallel()
	err := middleware.Deduplicate(&fakeClaimer{claimErr: middleware.ErrClaimHeld}, nil)(nil)(t.Context(), dedupDelivery("m"))
	require.ErrorIs(t, err, middleware.ErrClaimHeld)
	assert.Contains(t, err.Error(), ladder.RetryAfter(10*time.Second).Error())
}

func TestDeduplicateReleasesOnPanic(t *testing.T) {
	t.Parallel()
	c := &fakeClaimer{first: true}
	handler := middleware.Deduplicate(c, nil)(func(context.Context, *ladder.Delivery) error { panic("boom") })
	require.PanicsWithValue(t, "boom", func() { _ = handler(t.Context(), dedupDelivery("m")) })
	assert.Equal(t, []string{"claim q/m", "release q/m"}, c.calls)
}

// TestDeduplicateEndedContext cancels the handler's context. The claim is still completed or
// released, with a deadline.
func TestDeduplicateEndedContext(t *testing.T) {
	t.Parallel()
	for _, result := range []error{nil, errTest} {
		c := &fakeClaimer{first: true}
		ctx, cancel := context.WithCancel(t.Context())
		err := middleware.Deduplicate(c, nil)(func(context.Context, *ladder.Delivery) error {
			cancel()
			return result
		})(ctx, dedupDelivery("m"))
		require.ErrorIs(t, err, result)
		require.NoError(t, errors.Join(c.completeCtxErr, c.releaseCtxErr))
		assert.Equal(t, result == nil, c.completeHasDeadline)
		assert.Equal(t, result != nil, c.releaseDeadline)
		assert.Len(t, c.calls, 2)
	}
}

type panickingClaimer struct{ *laddertest.Claimer }

func (panickingClaimer) Complete(context.Context, string, string) error { panic(errTest) }
func (panickingClaimer) Release(context.Context, string, string) error  { panic(errTest) }

// TestDeduplicateWithAPanickingClaimer shows that the handler's result counts even if the Claimer
// panics.
func TestDeduplicateWithAPanickingClaimer(t *testing.T) {
	t.Parallel()
	for _, result := range []error{nil, ladder.Permanent(errTest)} {
		handler := middleware.Deduplicate(panickingClaimer{new(laddertest.Claimer)}, nil)(func(context.Context, *ladder.Delivery) error { return result })
		require.ErrorIs(t, handler(t.Context(), &ladder.Delivery{Queue: "work", MessageId: "1"}), result)
	}
}

func TestDeduplicateLogsTheStackOfAPanicInComplete(t *testing.T) {
	t.Parallel()
	var log bytes.Buffer
	deduplicate := middleware.Deduplicate(panickingClaimer{new(laddertest.Claimer)}, slog.New(slog.NewTextHandler(&log, nil)))
	handler := deduplicate(func(context.Context, *ladder.Delivery) error { return nil })
	require.NoError(t, handler(t.Context(), dedupDelivery("m")))
	assert.Contains(t, log.String(), "panickingClaimer.Complete")
}

type panickingWriter struct{}

func (panickingWriter) Write([]byte) (int, error) { panic("a bug") }

func TestDeduplicateAcknowledgesADuplicateIfItsLoggerPanics(t *testing.T) {
	t.Parallel()
	deduplicate := middleware.Deduplicate(&fakeClaimer{first: false}, slog.New(slog.NewTextHandler(panickingWriter{}, nil)))
	assert.NoError(t, deduplicate(nil)(t.Context(), dedupDelivery("m")))
}

func TestDeduplicateDoesNotRecordANackedMessage(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		var claimer laddertest.Claimer
		calls := 0
		handler := middleware.Deduplicate(&claimer, nil)(func(_ context.Context, d *ladder.Delivery) error {
			defer func() { _ = d.Nack(false, true) }()
			calls++
			if calls == 1 {
				return nil
			}
			return d.Ack(false)
		})
		b.Consume(ladder.ConsumerConfig{Queue: "work"}, handler)
		b.Enqueue("work", amqp.Publishing{MessageId: "17"})
		b.Drain()
		assert.Len(t, b.Failed("work"), 1)
		assert.Empty(t, claimer.Completed())

		b.Enqueue("work", amqp.Publishing{MessageId: "17"})
		b.Drain()
		assert.Equal(t, 2, calls)
		assert.Equal(t, []string{"work/17"}, claimer.Completed())
	})
}
