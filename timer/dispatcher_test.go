package timer

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
)

// withDispatcher runs test as the only step of a dispatcher, on a virtual clock and without a
// database. The relay is told to stop after a minute.
func withDispatcher(t *testing.T, claim claimFunc, test func(context.Context, *testing.T, *dispatcher)) {
	t.Helper()
	laddertest.Run(t, largestLadder, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		defer stop()
		relay := &Relay{publisher: b.Publisher()}
		ran := false
		relay.runDispatcher(ctx, claim, newByteBudget(time.Hour), func(ctx context.Context, d *dispatcher) (time.Duration, error) {
			test(ctx, t, d)
			ran = true
			return time.Hour, nil
		})
		require.True(t, ran)
	})
}

func TestAStoppedDispatcherLeavesTimeForConfirms(t *testing.T) {
	t.Parallel()
	withDispatcher(t, nil, func(ctx context.Context, t *testing.T, d *dispatcher) {
		t.Helper()
		<-ctx.Done()
		stopped := time.Now()
		<-d.untilWriteCutoff.Done()
		require.Equal(t, 5*time.Second, time.Since(stopped))
		require.ErrorIs(t, d.untilWriteCutoff.Err(), context.Canceled, "only this error gives messages back")
		<-d.untilConfirmCutoff.Done()
		require.Equal(t, 10*time.Second, time.Since(stopped))
	})
}

func TestAClaimEndsAfterSilenceOrAStop(t *testing.T) {
	t.Parallel()
	const silent = "no answer from the database for 10s: context canceled"
	for name, c := range map[string]struct {
		rows int // one arrives every nine seconds
		took time.Duration
		err  string
	}{
		"no row":              {0, 10 * time.Second, silent},
		"two rows":            {2, 28 * time.Second, silent},
		"rows until the stop": {7, 65 * time.Second, "context canceled"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			claim := func(ctx context.Context, _ *dispatcher, gotRow func()) ([]claimedTimer, int, error) {
				for range c.rows {
					time.Sleep(9 * time.Second)
					gotRow()
				}
				<-ctx.Done()
				return nil, 0, ctx.Err()
			}
			withDispatcher(t, claim, func(ctx context.Context, t *testing.T, d *dispatcher) {
				t.Helper()
				_, took, err := d.publishDue(ctx)
				require.EqualError(t, err, c.err)
				require.Equal(t, c.took, took)
				require.True(t, d.slots.TryAcquire(maxInFlight), "slots have leaked")
			})
		})
	}
}

func TestADispatcherClaimsNothingThatItCannotSend(t *testing.T) {
	t.Parallel()
	withDispatcher(t, nil, func(ctx context.Context, t *testing.T, d *dispatcher) {
		t.Helper()
		require.NoError(t, d.publisher.Close(ctx))
		_, _, err := d.publishDue(ctx)
		require.ErrorIs(t, err, ladder.ErrClosed)
		require.True(t, d.slots.TryAcquire(maxInFlight), "slots have leaked")
		_, _, err = d.publishDue(ctx)
		require.ErrorIs(t, err, context.DeadlineExceeded, "no slot is free")
	})
	withDispatcher(t, nil, func(ctx context.Context, t *testing.T, d *dispatcher) {
		t.Helper()
		d.budget.take(maxClaimedBytes + 1)
		_, _, err := d.publishDue(ctx)
		require.ErrorIs(t, err, context.DeadlineExceeded, "the budget is used up")
	})
}

func TestANackKeepsADestinationCongested(t *testing.T) {
	t.Parallel()
	withDispatcher(t, nil, func(_ context.Context, t *testing.T, d *dispatcher) {
		t.Helper()
		for destination, err := range map[string]error{"full": ladder.ErrNacked, "healthy": nil} {
			d.addInFlight(destination, maxInFlight/2)
			c := claimedTimer{Destination: destination}
			d.report(newGroupOutcome([]claimedTimer{c}, []error{err}))
		}
		require.Equal(t, []string{"full"}, d.congestedDestinations())
		synctest.Sleep(publishTimeout)
		require.Empty(t, d.congestedDestinations())
	})
}

// A renewal after the outcome would overwrite the row's retry time.
func TestALeaseStaysListedUntilItsOutcomeIsRecorded(t *testing.T) {
	t.Parallel()
	d := &dispatcher{
		Relay:    new(Relay),
		outcomes: make(chan outcome, 1),
		inFlight: map[string]int{},
	}
	leases := func() (n int) {
		for range d.leases.Range {
			n++
		}
		return n
	}
	freed := false
	d.send([]claimedTimer{{headersErr: ladder.ErrInvalidMessage}}, func() { freed = true })
	require.Equal(t, 1, leases())
	require.False(t, freed)
	(<-d.outcomes).recorded()
	require.Zero(t, leases())
	require.True(t, freed)
}
