package stagger_test

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/stagger"
)

var limit = stagger.Limit{Rate: 30, MinRound: 5 * time.Second}

func TestRoundGrowsWithItsCalls(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var r stagger.Schedule
		first := r.Join(1)
		expect := func(want time.Duration) {
			first.Wait(t.Context(), limit)
			began := time.Now()
			round, ok := first.Wait(t.Context(), limit)
			assert.True(t, ok)
			assert.Equal(t, want, round)
			assert.Equal(t, want, time.Since(began))
		}
		expect(limit.MinRound)
		second := r.Join(299)
		expect(10 * time.Second)
		third := r.Join(3000)
		expect(110 * time.Second)
		second.Leave()
		third.Leave()
		expect(limit.MinRound)
	})
}

func TestTicksAreSpreadEvenlyFromTheStart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var r stagger.Schedule
		var inSecond [16]atomic.Int64
		var members sync.WaitGroup
		began := time.Now()
		for range 450 {
			slot := r.Join(1)
			members.Go(func() {
				slot.Wait(t.Context(), limit)
				inSecond[time.Since(began)/time.Second].Add(1)
			})
			time.Sleep(time.Microsecond)
		}
		members.Wait()
		for i := range 15 {
			assert.InDelta(t, limit.Rate, inSecond[i].Load(), 3, "in second %d", i)
		}
	})
}
