package sim_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
)

// relay publishes as a timer relay does, which must have finished after the given time.
func (s farSite) relay(messages []ladder.Message, stopAfter time.Duration) (errs []error, took time.Duration) {
	finishing, cancel := context.WithTimeout(s.t.Context(), stopAfter)
	defer cancel()
	began := time.Now()
	errs = s.sendWithin(10*time.Second, messages, inside.Of(s.ladder).ForRelay(finishing.Done()))
	return errs, time.Since(began)
}

func TestRelayKnowsTheOutcomeOfEachMessageOfASlowQueue(t *testing.T) {
	t.Parallel()
	for _, gap := range []time.Duration{time.Second / 5, 3 * time.Second} {
		farAway(t, func(s farSite) {
			s.slowDownOrders(gap)
			errs, _ := s.relay(s.numbered(orders, 500, 0), never)
			written := s.requireInOrder(orders)
			require.Less(s.t, written, 500)
			assert.Empty(s.t, failures(errs[:written]))
			for _, err := range errs[written:] {
				require.ErrorIs(s.t, err, inside.Of(s.ladder).ErrBacklog())
				require.True(s.t, ladder.SafeToRetry(err))
			}
		})
	}
}

func TestRelayWaitsBehindTheMessagesOfOtherChannels(t *testing.T) {
	t.Parallel()
	farAway(t, func(s farSite) {
		s.broker.update(func() { s.broker.storeTime = time.Second })
		s.sendWithin(time.Millisecond, s.numbered(orders, 30, 0))
		errs, took := s.relay(s.numbered(mails, 1, 0), never)
		require.NoError(s.t, errs[0])
		assert.Greater(s.t, took, 30*time.Second)
	})
}

func TestBusyNeighboursHideNoDeadQueue(t *testing.T) {
	t.Parallel()
	farAway(t, func(s farSite) {
		s.slowDownOrders(never)
		go func() {
			for range 100 {
				s.sendWithin(time.Second, s.numbered(neighbour, 1, 0))
			}
		}()
		time.Sleep(5 * time.Second)
		errs, took := s.relay(s.numbered(orders, 1, 0), never)
		require.ErrorIs(s.t, errs[0], ladder.ErrOutcomeUnknown)
		assert.Equal(s.t, 10*time.Second, took.Truncate(time.Second))
	})
}

func TestStopEndsTheWaitForASlowQueue(t *testing.T) {
	t.Parallel()
	farAway(t, func(s farSite) {
		s.slowDownOrders(time.Second)
		errs, took := s.relay(s.numbered(orders, 30, 0), 15*time.Second)
		require.ErrorIs(s.t, errs[29], ladder.ErrOutcomeUnknown)
		assert.Equal(s.t, 15*time.Second, took)
	})
}

// The publisher reconnects after ten seconds, and the new channel takes messages without confirming
// any. A relay would give a backlog back without an error, and without a backoff.
func TestRelayTakesNoDeadQueueForABacklog(t *testing.T) {
	t.Parallel()
	farAway(t, func(s farSite) {
		s.slowDownOrders(never)
		s.sendWithin(4*time.Second, s.numbered(orders, 32, 0))
		errs, _ := s.relay(s.numbered(orders, 100, 0), never)
		for _, err := range errs {
			require.Error(s.t, err)
			require.NotErrorIs(s.t, err, inside.Of(s.ladder).ErrBacklog())
		}
	})
}
