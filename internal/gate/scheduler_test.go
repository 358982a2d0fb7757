package gate

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func takes(d time.Duration) func(string) (time.Duration, error) {
	return func(string) (time.Duration, error) { return d, nil }
}

func TestLoneKeyLosesLittleSpeed(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		callTime           time.Duration
		messages, prefetch int
		deferralsEach      int
	}{
		{time.Millisecond, 2000, 100, 0},
		{30 * time.Millisecond, 3000, 100, 2},
		{200 * time.Millisecond, 2000, 100, 2},
		{200 * time.Millisecond, 1000, 10, 2},
		{2 * time.Second, 1000, 100, 5},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := newModel(c.prefetch, takes(c.callTime))
			m.send(c.messages, 1)
			m.run(time.Hour)
			require.Len(t, m.waits[false], c.messages)
			withAllHandlers := c.callTime * time.Duration(c.messages/10)
			assert.Greater(t, withAllHandlers.Seconds()/m.lastEnd.Seconds(), 0.8, c)
			assert.LessOrEqual(t, m.deferrals, c.deferralsEach*c.messages, c)
		})
	}
}

func TestBurstsDoNotDelayOtherKeys(t *testing.T) {
	t.Parallel()
	for _, keys := range []int{1, 3, 9} {
		synctest.Test(t, func(t *testing.T) {
			m := newModel(100, takes(200*time.Millisecond))
			m.send(2000, keys)
			m.sendBystanders(0, 70*time.Second)
			m.run(time.Hour)
			assert.Len(t, m.waits[false], 2000)
			assert.Less(t, m.bystandersWait(99), 39*time.Second/50, "a fiftieth of the wait without keys; %d keys", keys)
		})
	}
}

// The first call of each key takes a handler, because nothing shows that it will hang.
func TestHangingKeysDelayOthersOnlyOnce(t *testing.T) {
	t.Parallel()
	const timeout, outage = 5 * time.Second, 5 * time.Minute
	for keys, firstCalls := range map[int]time.Duration{1: 0, 50: 6 * timeout} {
		synctest.Test(t, func(t *testing.T) {
			recovery := time.Now().Add(outage)
			m := newModel(100, func(string) (time.Duration, error) {
				if time.Now().Before(recovery) {
					return timeout, errDown
				}
				return time.Millisecond, nil
			})
			m.send(200, keys)
			m.sendBystanders(firstCalls, outage)
			m.run(time.Hour)
			assert.Len(t, m.waits[false], 200)
			assert.Less(t, m.bystandersWait(100), 100*time.Millisecond, "%d keys", keys)
		})
	}
}

func TestBacklogStaysInTheQueueIfAllKeysAreDown(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newModel(20, func(string) (time.Duration, error) { return time.Millisecond, errDown })
		m.send(30_000, 5)
		m.run(20 * time.Second)
		assert.InDelta(t, 10_000+20*250, m.deferrals, 10)
		assert.Greater(t, len(m.queue), 14_000)
		assert.True(t, m.gate.CausedDelay(m.began), "the backlog must not be logged as late")
	})
}

// A hold that begins during the wait for the rate limit must still stop the call.
func TestKeyIsHeldBetweenNextAndStart(t *testing.T) {
	t.Parallel()
	g := newKeyedGate(10)
	defer g.Stop()
	running := start(g, "a", 1)
	s := NewScheduler[int](g, 10)
	s.Add("a", time.Time{}, 7)
	require.True(t, s.Next(time.Hour).CanStart)
	running[0].ReportUnavailable("1", time.Hour, errDown)
	_, permit := s.Start(take(t, g))
	assert.False(t, permit.Granted())
	assert.Equal(t, []int{7}, s.TakeAll())
}

// start starts up to n handlers for a key.
func start(g *Gate, key string, n int) (running []Permit) {
	s := NewScheduler[int](g, n)
	for range n {
		s.Add(key, time.Time{}, 0)
		permit, _ := g.Take()
		if _, permit = s.Start(permit); permit.Granted() {
			running = append(running, permit)
		}
	}
	return running
}

func finish(p Permit, hung bool) {
	p.ReportDuration(time.Second, hung)
	p.ReportAvailable()
	p.Release()
}

func TestShareOfAKey(t *testing.T) {
	t.Parallel()
	for concurrency, want := range map[int]struct{ atFirst, later int }{1: {1, 1}, 2: {1, 1}, 4: {2, 3}, 10: {5, 9}, 100: {50, 90}} {
		synctest.Test(t, func(t *testing.T) {
			g := newKeyedGate(concurrency)
			running := start(g, "a", concurrency)
			require.Len(t, running, want.atFirst)
			finish(running[0], false)
			assert.Len(t, append(running[1:], start(g, "a", concurrency)...), want.later)
		})
	}
}

func TestKeyThatStallsGetsNoMoreThanHalf(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newKeyedGate(10)
		finish(start(g, "a", 2)[0], false)
		time.Sleep(3 * time.Second)
		assert.Len(t, start(g, "a", 10), 4)
	})
}

func TestFailingKeysShareHalfOfTheHandlers(t *testing.T) {
	t.Parallel()
	g, running := newKeyedGate(10), 0
	for i := range 100 {
		finish(start(g, fmt.Sprint(i), 1)[0], true)
	}
	for _, key := range []string{"refused", "also refused"} {
		p := start(g, key, 1)[0]
		p.ReportUnavailable("1", 0, errDown)
		p.Release()
	}
	var healthy []Permit
	for i := range 5 {
		healthy = append(healthy, start(g, fmt.Sprint("healthy", i), 1)...)
	}
	for i := range 100 {
		running += len(start(g, fmt.Sprint(i), 1))
	}
	assert.Equal(t, 4, running)
	assert.Len(t, start(g, "refused", 1), 1, "a key that failed quickly does not wait for those that hang")
	for _, p := range healthy {
		finish(p, false)
	}
	assert.Empty(t, start(g, "also refused", 1))
}

func TestIdleKeysAreForgotten(t *testing.T) {
	t.Parallel()
	g := newKeyedGate(10)
	defer g.Stop()
	held := start(g, "held", 1)[0]
	held.ReportUnavailable("1", time.Hour, errDown)
	held.Release()
	for _, c := range []struct {
		hung bool
		kept int
	}{{false, 0}, {true, maxIdleKeys}} {
		for i := range 3 * maxIdleKeys {
			finish(start(g, fmt.Sprint(i), 1)[0], c.hung)
		}
		g.update(func(time.Time) {
			assert.Len(t, g.keys.byName, 1+c.kept)
			assert.Zero(t, g.keys.usage)
		})
	}
	assert.Empty(t, start(g, "held", 1))
}

func TestDrainingSchedulerDefersAllMessages(t *testing.T) {
	t.Parallel()
	s := NewScheduler[int](newKeyedGate(10), 10)
	s.Add("idle", time.Time{}, 7)
	step := s.Next(0)
	assert.Equal(t, 7, step.Message)
	assert.Positive(t, step.Permit.Deferral())
}
