package sim_test

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// stopDuringHandler runs a consumer, and ends its context with a cause when a message arrives. The
// handler wraps the error that result takes from that context.
func (s workSite) stopDuringHandler(cause error, result func(context.Context) error) {
	c, err := ladder.NewConsumer(s.ladder, s.config)
	require.NoError(s.t, err)
	running, cancel := context.WithCancelCause(s.t.Context())
	defer time.AfterFunc(stallLimit, func() { cancel(nil) }).Stop()
	var attempts []int
	require.NoError(s.t, c.Run(running, func(_ context.Context, d *ladder.Delivery) error {
		attempts = append(attempts, d.Attempt)
		cancel(cause)
		return fmt.Errorf("request: %w", result(running))
	}))
	require.Equal(s.t, []int{1}, attempts)
}

// causeOfASignal returns the cause with which this version of Go ends a signal's context.
func causeOfASignal(t *testing.T) error {
	t.Helper()
	ctx, stop := signal.NotifyContext(testwait.Context(t), syscall.SIGHUP)
	defer stop()
	self, err := os.FindProcess(os.Getpid())
	require.NoError(t, err)
	require.NoError(t, self.Signal(syscall.SIGHUP))
	<-ctx.Done()
	require.ErrorIs(t, ctx.Err(), context.Canceled)
	return context.Cause(ctx)
}

func TestSecondStopUsesAnAttemptOnlyForACustomCause(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		cause  error
		result func(context.Context) error
		endsIn string
	}{
		"a plain cancellation":             {nil, context.Cause, workQueue},
		"a signal":                         {causeOfASignal(t), context.Cause, workQueue},
		"a custom cause":                   {errHandler, context.Cause, failedQueue},
		"a custom cause that stays unused": {errHandler, context.Context.Err, workQueue},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withWorkSite(t, ladder.Config{}, func(s workSite) {
				s.config.Retry = ladder.NoRetry{}
				_, stop := s.run(untilInterrupted) // declares the queue
				stop()
				s.send(1)
				s.stopDuringHandler(c.cause, c.result)
				s.stopDuringHandler(c.cause, c.result)
				s.broker.update(func() { assert.Len(s.t, s.broker.queues[c.endsIn].ready, 1) })
			})
		})
	}
}

// A program that passes the context of its start to Run would otherwise stop without a word.
func TestConsumerSaysThatADeadlineStopsIt(t *testing.T) {
	t.Parallel()
	withWorkSite(t, ladder.Config{}, func(s workSite) {
		const says = "consumer stops, because the context of Run has reached its deadline"
		log := new(logText)
		s.config.Connection.Logger = slog.New(slog.NewTextHandler(log, nil))
		_, stop := s.run(untilInterrupted)
		stop()
		assert.Zero(s.t, log.count(says))

		c, err := ladder.NewConsumer(s.ladder, s.config)
		require.NoError(s.t, err)
		ctx, cancel := context.WithTimeout(s.t.Context(), 10*time.Second)
		defer cancel()
		require.NoError(s.t, c.Run(ctx, untilInterrupted))
		assert.Equal(s.t, 1, log.count(says))
	})
}
