package sim_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// offer calls publish at a multiple of what the window carries, for 30 round trips. It returns the
// successes of the last ten, as a share of what the window carries.
func offer(multiple int, publish func() error) float64 {
	const window = 200
	var calls sync.WaitGroup
	var succeeded atomic.Int64
	var before int64
	for trip := range 30 {
		if trip == 20 {
			before = succeeded.Load()
		}
		for range multiple * window {
			calls.Go(func() {
				if publish() == nil {
					succeeded.Add(1)
				}
			})
			time.Sleep(farRoundTrip / time.Duration(multiple*window))
		}
	}
	defer calls.Wait()
	return float64(succeeded.Load()-before) / (10 * window)
}

func TestOverloadFailsOnlyTheExcess(t *testing.T) {
	t.Parallel()
	for _, limit := range []time.Duration{500 * time.Millisecond, 2 * time.Second} {
		farAway(t, func(s farSite) {
			message := s.numbered(orders, 1, 0)
			var unknown atomic.Int64
			share := offer(2, func() error {
				err := s.sendWithin(limit, message)[0]
				if err != nil && !ladder.SafeToRetry(err) {
					unknown.Add(1)
				}
				return err
			})
			assert.Greater(s.t, share, 0.95, "with a deadline of %v", limit)
			assert.LessOrEqual(s.t, unknown.Load(), int64(400), "only the last callers get a slot too late")
		})
	}
}

func TestOverloadFailsOnlyTheExcessOfBatchesWithoutADeadline(t *testing.T) {
	t.Parallel()
	farAway(t, func(s farSite) {
		s = s.withPublisher(ladder.PublisherConfig{Timeout: 2 * time.Second, Passive: true})
		defer s.disconnect()
		batch := s.numbered(orders, 1, 0)
		assert.Greater(s.t, offer(2, func() error { return s.PublishBatch(s.t.Context(), batch) }), 0.95)
	})
}

// narrowLineRate is in messages a second. A window of 200 would last longer than a second.
const narrowLineRate = 135

func onNarrowLine(t *testing.T, test func(farSite)) {
	t.Helper()
	farAway(t, func(s farSite) {
		s.broker.update(func() {
			s.broker.roundTrip = 2 * time.Millisecond
			s.broker.storeTime = time.Second / narrowLineRate
		})
		test(s)
	})
}

func TestBatchOnANarrowLineFailsNoOtherPublish(t *testing.T) {
	t.Parallel()
	onNarrowLine(t, func(s farSite) {
		go s.sendWithin(time.Minute, s.numbered(orders, 10*narrowLineRate, 0))
		for range 20 {
			time.Sleep(100 * time.Millisecond)
			require.NoError(s.t, s.sendWithin(time.Second, s.numbered(mails, 1, 0))[0])
		}
	})
}

func TestOverloadOfANarrowLineFailsOnlyTheExcess(t *testing.T) {
	t.Parallel()
	onNarrowLine(t, func(s farSite) {
		const carried = 10 * narrowLineRate
		message := s.numbered(orders, 1, 0)
		var calls sync.WaitGroup
		var succeeded atomic.Int64
		for range 2 * carried {
			calls.Go(func() {
				if s.sendWithin(time.Second, message)[0] == nil {
					succeeded.Add(1)
				}
			})
			time.Sleep(time.Second / narrowLineRate / 2)
		}
		calls.Wait()
		assert.Greater(s.t, float64(succeeded.Load())/carried, 0.95)
	})
}

func TestBatchKeepsItsOrderUnderOverload(t *testing.T) {
	t.Parallel()
	farAway(t, func(s farSite) {
		s.widen(neighbour)
		go s.sendWithin(2*time.Second, s.numbered(neighbour, 3000, 0))
		message := s.numbered(orders, 1, 0)
		offer(1, func() error { return s.sendWithin(time.Second, message)[0] })
		assert.Greater(s.t, s.requireInOrder(neighbour), 1000)
	})
}

func TestOldestCallerGetsTheSlotIfNoneHasTime(t *testing.T) {
	t.Parallel()
	farAway(t, func(s farSite) {
		s.widen(orders)
		s.sendWithin(farRoundTrip+time.Millisecond, s.numbered(orders, 600, 0))
		assert.Equal(s.t, 400, s.requireInOrder(orders))
	})
}

func TestErrorNamesTheBacklog(t *testing.T) {
	t.Parallel()
	farAway(t, func(s farSite) {
		errs := s.sendWithin(time.Second, s.numbered(orders, 4000, 0))
		waitedForSlot, notBegun := errs[1999], errs[3999]
		for _, err := range []error{waitedForSlot, notBegun} {
			require.ErrorIs(s.t, err, ladder.ErrNotConnected)
			require.ErrorIs(s.t, err, context.DeadlineExceeded)
			require.ErrorContains(s.t, err, "backlog")
			assert.NotContains(s.t, err.Error(), "not connected")
			assert.True(s.t, ladder.SafeToRetry(err))
		}
	})
}
