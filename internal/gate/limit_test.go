//go:build !race

package gate

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var fiveASecond = Limit{Interval: time.Second / 5}

// newLimitedModel returns a model in which all keys but the bystanders have the given limit.
func newLimitedModel(replicas int, limit *Limit, callTime time.Duration) *model {
	m := newModel(10, 100, takes(callTime))
	for range replicas - 1 {
		m.addReplica()
	}
	m.limitKeys(func(key string) Limit {
		if strings.HasPrefix(key, "bystander") {
			return Limit{}
		}
		return *limit
	})
	return m
}

const firstKey = "trouble 0"

func (m *model) callsOf(key string) []call {
	return slices.DeleteFunc(slices.Clone(m.calls), func(c call) bool { return c.key != key })
}

// mostStarts returns the most calls of a key that have started within one rateWindow.
func (m *model) mostStarts(key string) (most int) {
	calls := m.callsOf(key)
	first := 0
	for last, c := range calls {
		for c.from-calls[first].from >= rateWindow {
			first++
		}
		most = max(most, last-first+1)
	}
	return most
}

// mostRunning returns the most calls of a key that have run at the same time.
func (m *model) mostRunning(key string) (most int) {
	var running []call
	for _, c := range m.callsOf(key) {
		running = slices.DeleteFunc(running, func(other call) bool { return other.until <= c.from })
		running = append(running, c)
		most = max(most, len(running))
	}
	return most
}

// startsBetween counts the calls of firstKey that have started in a period.
func (m *model) startsBetween(from, until time.Duration) int {
	outside := func(c call) bool { return c.from < from || c.from >= until }
	return len(slices.DeleteFunc(m.callsOf(firstKey), outside))
}

func TestKeysKeepToTheirRateAndUseIt(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		replicas, keys, each int
		interval             time.Duration
	}{
		{1, 1, 500, 200 * time.Millisecond},
		{3, 1, 500, 200 * time.Millisecond},
		{10, 1, 500, 200 * time.Millisecond},
		{3, 3, 500, 200 * time.Millisecond}, // the queue gives each replica the messages of one key
		{3, 20, 300, 200 * time.Millisecond},
		{3, 1, 3000, 10 * time.Millisecond},
		{3, 20, 50, 5 * time.Second},
		{1, 1, 30, time.Hour},
		{3, 1, 100, time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := newLimitedModel(c.replicas, &Limit{Interval: c.interval}, 20*time.Millisecond)
			m.send(c.keys*c.each, c.keys)
			m.run(100 * time.Hour)
			require.Len(t, m.waits[false], c.keys*c.each, c)
			for i := range c.keys {
				assert.LessOrEqual(t, m.mostStarts(fmt.Sprint("trouble ", i)), int(rateWindow/c.interval)+c.replicas, c)
			}
			atFullRate := time.Duration(c.each) * c.interval
			assert.Greater(t, atFullRate.Seconds()/m.lastEnd.Seconds(), 0.9, c)
		})
	}
}

func TestKeysKeepToTheirConcurrency(t *testing.T) {
	t.Parallel()
	const callTime = time.Second / 2
	for _, c := range []struct{ replicas, limit, want int }{{1, 2, 2}, {2, 2, 2}, {3, 2, 3}, {3, 7, 6}} {
		synctest.Test(t, func(t *testing.T) {
			m := newLimitedModel(c.replicas, &Limit{Concurrency: c.limit}, callTime)
			m.send(1000, 1)
			m.sendBystanders(2*time.Second, time.Minute, 100*time.Millisecond)
			m.run(time.Hour)
			require.Len(t, m.waits[false], 1000, c)
			assert.Equal(t, c.want, m.mostRunning(firstKey), c)
			atFullSpeed := 1000 * callTime / time.Duration(c.want)
			assert.Greater(t, atFullSpeed.Seconds()/m.lastEnd.Seconds(), 0.9, c)
			assert.Less(t, m.bystandersWait(99), time.Second, c)
		})
	}
}

func TestBacklogOfALimitedKeyDelaysNobodyAndCostsLinearWork(t *testing.T) {
	t.Parallel()
	for _, replicas := range []int{1, 3} {
		deferralsEach := map[int]float64{}
		for _, backlog := range []int{1000, 10_000} {
			synctest.Test(t, func(t *testing.T) {
				m := newLimitedModel(replicas, &fiveASecond, 100*time.Millisecond)
				m.send(backlog, 1)
				m.sendBystanders(0, 3*time.Minute, 100*time.Millisecond)
				m.run(time.Hour)
				require.Len(t, m.waits[false], backlog)
				assert.Less(t, m.bystandersWait(99), time.Second)
				deferralsEach[backlog] = float64(m.deferrals) / float64(backlog)
			})
		}
		assert.Less(t, deferralsEach[10_000], 3*deferralsEach[1000], "%d replicas", replicas)
	}
}

func TestWorkIsLinearUpToABacklogOfTwelveHours(t *testing.T) {
	t.Parallel()
	limit := Limit{Interval: 12 * time.Hour / 5000}
	deferralsEach := map[int]float64{}
	for _, backlog := range []int{500, 5000} {
		synctest.Test(t, func(t *testing.T) {
			m := newLimitedModel(1, &limit, 100*time.Millisecond)
			m.send(backlog, 1)
			m.run(13 * time.Hour)
			require.Len(t, m.waits[false], backlog)
			deferralsEach[backlog] = float64(m.deferrals) / float64(backlog)
		})
	}
	assert.Less(t, deferralsEach[5000], 3*deferralsEach[500])
}

// The handlers are the bottleneck here, so messages must not return as fast as the limits allow.
func TestGenerousLimitsChangeLittle(t *testing.T) {
	t.Parallel()
	deferrals := map[Limit]int{}
	for _, limit := range []Limit{{}, fiveASecond} {
		synctest.Test(t, func(t *testing.T) {
			m := newLimitedModel(1, &limit, time.Second)
			m.send(2000, 20)
			m.sendBystanders(10*time.Second, 2*time.Minute, time.Second)
			m.run(time.Hour)
			require.Len(t, m.waits[false], 2000)
			assert.Less(t, m.bystandersWait(99), time.Second)
			deferrals[limit] = m.deferrals
		})
	}
	assert.Less(t, deferrals[fiveASecond], 2*deferrals[Limit{}])
}

func TestChangedLimitApplies(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		limit := Limit{Interval: time.Hour}
		m := newLimitedModel(3, &limit, 100*time.Millisecond)
		m.send(3000, 1)
		m.after(time.Minute, func() { limit = fiveASecond })
		m.after(5*time.Minute, func() { limit = Limit{Interval: time.Second} })
		m.run(7 * time.Minute)
		assert.Equal(t, 3, m.startsBetween(0, time.Minute))
		assert.InDelta(t, 600, m.startsBetween(3*time.Minute, 5*time.Minute), 30)
		assert.InDelta(t, 60, m.startsBetween(5*time.Minute+rateWindow, 6*time.Minute+rateWindow), 3)
	})
}

func TestRateIsUsedThroughRestartsAndNewReplicas(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newLimitedModel(1, &fiveASecond, 100*time.Millisecond)
		m.send(3000, 1)
		for minute, change := range []func(){m.restartReplica, m.addReplica, m.addReplica, m.restartReplica, m.restartReplica} {
			m.after(time.Duration(minute+1)*time.Minute, func() {
				change()
				m.countReplicas()
			})
		}
		m.run(time.Hour)
		require.Len(t, m.waits[false], 3000)
		assert.LessOrEqual(t, m.mostStarts(firstKey), 50+4)
		assert.Less(t, m.lastEnd, 11*time.Minute)
	})
}

func TestProbesKeepToTheRate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newLimitedModel(1, &Limit{Interval: time.Minute}, 0)
		m.call = func(string) (time.Duration, error) { return time.Millisecond, errDown }
		m.send(20, 1)
		m.run(time.Hour)
		assert.InDelta(t, 55, len(m.calls), 6)
	})
}

func TestIdleLimitedKeysAreForgotten(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const keys = maxIdleKeys + 100
		m := newLimitedModel(1, &Limit{Interval: time.Hour}, time.Millisecond)
		g := m.replicas[0].gate
		m.send(keys, keys)
		m.after(50*time.Minute, func() { assert.Len(t, g.keys.byName, keys, "no key is dropped while it has a debt") })
		m.after(time.Hour+time.Minute, func() {
			assert.Empty(t, g.keys.byName)
			assert.Nil(t, g.limitedKeys)
		})
		m.run(2 * time.Hour)
		assert.Greater(t, m.now(), time.Hour)
	})
}

// startOrNot offers one message to a gate, and returns its permit if it can start.
func startOrNot(g *Gate, a Arrival) Permit {
	s := NewScheduler[int](g, 10)
	s.Add(a, 0)
	permit, _ := g.Take()
	_, permit = s.Start(permit)
	return permit
}

func TestNewConsumerWaitsForItsShareOfTheConcurrency(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newKeyedGate(10)
		defer g.Stop()
		a := Arrival{Limit: Limit{Concurrency: 4}}
		assert.False(t, startOrNot(g, a).Granted(), "nobody has counted it")
		g.SetShare(2, time.Now().Add(3*time.Second), time.Now().Add(5*time.Second))
		assert.False(t, startOrNot(g, a).Granted(), "the other may still use the whole limit")

		time.Sleep(time.Minute)
		assert.True(t, startOrNot(g, a).Granted(), "one handler needs no recent count")
		assert.False(t, startOrNot(g, a).Granted())
		g.SetShare(2, time.Now().Add(-time.Minute), time.Now().Add(5*time.Second))
		assert.True(t, startOrNot(g, a).Granted())
		assert.False(t, startOrNot(g, a).Granted())
	})
}

func TestPermitTellsOfAWaitForTheLimit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newKeyedGate(10)
		defer g.Stop()
		g.SetShare(1, time.Now(), time.Now().Add(time.Hour))
		s := NewScheduler[int](g, 10)
		for _, want := range []bool{false, true} {
			s.Add(Arrival{Limit: Limit{Interval: 5 * time.Second}}, 0)
			for step := s.Next(10 * time.Second); step.Action != Start; step = s.Next(10 * time.Second) {
				time.Sleep(step.Wait)
			}
			_, permit := s.Start(take(t, g))
			assert.Equal(t, want, permit.WaitedForLimit())
		}
	})
}

func TestRefundReturnsOnlyWhatWasTakenOfAKeysRate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newKeyedGate(10)
		defer g.Stop()
		limited := Arrival{Limit: Limit{Interval: time.Minute}}
		startOrNot(g, limited).Refund()
		assert.True(t, startOrNot(g, limited).Granted())
		startOrNot(g, Arrival{}).Refund()
		assert.False(t, startOrNot(g, limited).Granted())
	})
}

// An operator has deleted the deferred messages, or they have become too old.
func TestNewBurstDoesNotWaitForABacklogThatIsGone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newLimitedModel(1, &fiveASecond, 100*time.Millisecond)
		m.send(10_000, 1)
		m.after(15*time.Minute, func() {
			m.takeDeferred()
			m.after(time.Minute, func() { m.send(300, 1) })
		})
		m.run(time.Hour)
		assert.Equal(t, 300, m.startsBetween(16*time.Minute, 17*time.Minute+5*time.Second))
	})
}
