package timer_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/timer"
)

var errOutage = errors.New("connection refused")

// relayLoops are the loops of one relay, on the virtual clock.
type relayLoops struct {
	*testing.T
	logged    brokertest.Log
	loop      func(context.Context, func() error)
	withRetry func(context.Context, func(context.Context) error) error
}

func newRelayLoops(t *testing.T) relayLoops {
	t.Helper()
	timers, err := timer.New(timer.Config{})
	require.NoError(t, err)
	l := relayLoops{T: t, logged: make(brokertest.Log, 100)}
	l.loop, l.withRetry = timer.NewLoops(timers, slog.New(slog.NewTextHandler(l.logged, nil)))
	return l
}

// start starts a loop. The returned function gives the loop the result of its next step.
func (l relayLoops) start() (step func(error)) {
	results := make(chan error)
	go l.loop(l.Context(), func() error {
		select {
		case err := <-results:
			return err
		case <-l.Context().Done():
			return nil
		}
	})
	return func(err error) {
		results <- err
		synctest.Wait()
	}
}

// requireLogged checks the lines that were logged since the last call.
func (l relayLoops) requireLogged(parts ...string) {
	l.Helper()
	lines := linesOf(l.logged)
	require.Len(l, lines, len(parts))
	for i, part := range parts {
		require.Contains(l, lines[i], part)
	}
}

func TestRelayRecoversWithItsLastLoop(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newRelayLoops(t)
		first, second := l.start(), l.start()
		for range 2 {
			first(errOutage)
			second(errOutage)
			l.requireLogged("connection refused")
			first(nil)
			second(errOutage)
			l.requireLogged()
			second(nil)
			l.requireLogged("recovered")
		}
	})
}

func TestAnAbandonedCallIsNoRecoveryAndHidesNone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newRelayLoops(t)
		step := l.start()
		ctx, cancel := context.WithTimeout(t.Context(), 1500*time.Millisecond)
		defer cancel()
		require.ErrorIs(t, l.withRetry(ctx, func(context.Context) error { return errOutage }), errOutage)
		step(nil)
		l.requireLogged("connection refused")
		step(errOutage)
		step(nil)
		l.requireLogged("connection refused", "recovered")
	})
}

func TestRelayLogsWhyALoopStillFailsAfterAnOutage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newRelayLoops(t)
		step := l.start()
		step(errOutage)
		step(errors.New("timeout"))
		l.requireLogged("connection refused")
		for range 2 {
			step(&pgconn.PgError{Code: "42P01"})
		}
		l.requireLogged("call Migrate")
	})
}
