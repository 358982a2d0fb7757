package gate

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// Package laddertest tests the rules with one handler at a time. These tests have several.

var errDown = errors.New("down")

func newGate(interval time.Duration, events *[]string) *Gate {
	return New(Config{
		Interval: interval,
		OnExtend: func(Hold) {},
		OnTrip:   func(Hold) { *events = append(*events, "began") },
		OnReset: func(_ Hold, lasted time.Duration, _ string) {
			*events = append(*events, fmt.Sprint("ended after ", lasted))
		},
	})
}

func take(t *testing.T, g *Gate) Permit {
	t.Helper()
	permit, state := g.Take()
	require.True(t, permit.Granted(), state)
	return permit
}

func TestResultsFromBeforeTheBreakerTripped(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var events []string
		g := newGate(0, &events)
		first, failing, succeeding := take(t, g), take(t, g), take(t, g)
		assert.True(t, first.ReportUnavailable("a", time.Minute, errDown))
		succeeding.ReportAvailable()
		assert.Equal(t, time.Minute, g.State().Wait, "an older success does not reset the breaker")
		assert.False(t, failing.ReportUnavailable("b", 2*time.Minute, errDown))
		assert.Equal(t, 2*time.Minute, g.State().Wait)
		g.Stop()
		assert.Equal(t, []string{"began", "ended after 0s"}, events)
		failing.ReportUnavailable("c", time.Minute, errDown)
		assert.Len(t, events, 2, "a handler that outlasts Run does not trip the breaker")
	})
}

func TestCallbacksKeepTheirOrder(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		events := make(chan string)
		g := New(Config{
			OnTrip:  func(Hold) { events <- "began" },
			OnReset: func(Hold, time.Duration, string) { time.Sleep(time.Minute); events <- "ended" },
		})
		permit := take(t, g)
		go permit.ReportUnavailable("a", time.Second, errDown)
		assert.Equal(t, "began", <-events)
		time.Sleep(time.Second)
		permit = take(t, g)
		go permit.ReportAvailable()
		synctest.Wait()
		permit = take(t, g)
		go permit.ReportUnavailable("b", time.Second, errDown)
		assert.Equal(t, []string{"ended", "began"}, []string{<-events, <-events})
	})
}

func TestOneProbeAtATime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var events []string
		g := newGate(0, &events)
		take(t, g).ReportUnavailable("a", time.Second, errDown)
		time.Sleep(time.Second)
		lost := take(t, g)
		time.Sleep(59 * time.Second)
		_, state := g.Take()
		require.Equal(t, time.Second, state.Wait)
		lost.Abandon()
		<-state.Changed
		probe := take(t, g)
		lost.Abandon()
		assert.Equal(t, time.Minute, g.State().Wait, "the gate waits for the current probe")
		probe.ReportAvailable()
		assert.Equal(t, []string{"began", "ended after 1m0s"}, events)
	})
}

// withTwoProbes runs a test in which a second probe has started, because the first one hangs.
func withTwoProbes(t *testing.T, test func(g *Gate, first, second Permit)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		g := newGate(0, new([]string))
		defer g.Stop()
		take(t, g).ReportUnavailable("a", time.Second, errDown)
		time.Sleep(time.Second)
		first := take(t, g)
		time.Sleep(time.Hour)
		require.True(t, g.State().Tripped, "a breaker with a running probe is not idle")
		test(g, first, take(t, g))
	})
}

func TestResultOfAHangingProbeCounts(t *testing.T) {
	t.Parallel()
	withTwoProbes(t, func(g *Gate, first, _ Permit) {
		first.ReportAvailable()
		assert.False(t, g.State().Tripped)
	})
	withTwoProbes(t, func(g *Gate, first, second Permit) {
		assert.True(t, first.ReportUnavailable("a", 0, errDown), "the same message has failed for an hour")
		assert.Equal(t, time.Minute, g.State().Wait, "the gate still waits for the second probe")
		second.Abandon()
		assert.Equal(t, 2*time.Second, g.State().Wait)
	})
}

func TestProbeThatOutlastsItsOutageIsOutdated(t *testing.T) {
	t.Parallel()
	withTwoProbes(t, func(g *Gate, first, second Permit) {
		second.ReportAvailable()
		assert.False(t, first.ReportUnavailable("a", time.Minute, errDown))
		assert.False(t, g.State().Tripped)
	})
	withTwoProbes(t, func(g *Gate, first, second Permit) {
		second.ReportAvailable()
		next, _ := g.Take()
		next.ReportUnavailable("b", time.Minute, errDown)
		first.ReportAvailable()
		assert.True(t, g.State().Tripped, "a new outage has begun")
	})
}

func TestHangingProbesOfAKeyLeaveAHandlerForOtherProbes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := New(Config{Concurrency: 10, OnTrip: func(Hold) {}, OnReset: func(Hold, time.Duration, string) {}})
		defer g.Stop()
		start := func(key string) Permit {
			s := NewScheduler[int](g, 1)
			s.Add(Arrival{Key: key}, 0)
			_, permit := s.Start(take(t, g))
			return permit
		}
		for _, key := range []string{"hangs", "other"} {
			permit := start(key)
			permit.ReportUnavailable("a", time.Second, errDown)
			permit.Release()
		}
		for range 4 {
			time.Sleep(time.Minute)
			require.True(t, start("hangs").Granted())
			require.False(t, start("hangs").Granted())
		}
		time.Sleep(time.Minute)
		assert.False(t, start("hangs").Granted())
		assert.True(t, start("other").Granted())
	})
}

func TestBreakerTripsAgainAtOnceAfterAnIdleReset(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var events []string
		g := newGate(0, &events)
		defer g.Stop()
		take(t, g).ReportUnavailable("a", time.Minute, errDown)
		time.Sleep(time.Hour)
		take(t, g).ReportUnavailable("b", 0, errDown)
		assert.Equal(t, []string{"began", "ended after 6m0s", "began"}, events)
	})
}

func TestNoPermitsAreEarnedWithoutAShare(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newGate(time.Second, nil)
		take(t, g)
		time.Sleep(time.Hour)
		require.Equal(t, UnknownWait, g.State().Wait)
		now := time.Now()
		g.SetShare(2, now.Add(3*time.Second), now.Add(4*time.Second))
		assert.Equal(t, 5010*time.Millisecond, g.State().Wait)
		time.Sleep(time.Hour)
		require.Equal(t, UnknownWait, g.State().Wait)
		g.SetShare(1, now, time.Now().Add(time.Hour))
		assert.Equal(t, 505*time.Millisecond, g.State().Wait, "it has paid for one second, at half the speed")
	})
}

// TestConsumersStayWithinTheirRate lets consumers take permits with timers that are late.
func TestConsumersStayWithinTheirRate(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(r *rapid.T) {
		perSecond, consumers := rapid.IntRange(1, 300).Draw(r, "rate"), rapid.IntRange(1, 5).Draw(r, "consumers")
		lateness := rapid.SliceOfN(rapid.IntRange(0, 50), 1, 20).Draw(r, "lateness in ms")
		var permits []time.Duration
		synctest.Test(t, func(*testing.T) {
			start, done := time.Now(), make(chan []time.Duration)
			for range consumers {
				go func() {
					g := newGate(time.Second/time.Duration(perSecond)+1, nil)
					g.SetShare(consumers, start, start.Add(time.Hour))
					var own []time.Duration
					for time.Since(start) < 3*rateWindow {
						if permit, state := g.Take(); permit.Granted() {
							own = append(own, time.Since(start))
						} else {
							time.Sleep(state.Wait + time.Duration(lateness[len(own)%len(lateness)])*time.Millisecond)
						}
					}
					done <- own
				}()
			}
			for range consumers {
				permits = append(permits, <-done...)
			}
		})
		slices.Sort(permits)
		for i, at := range permits {
			end, _ := slices.BinarySearch(permits, at+rateWindow)
			if end-i > 10*perSecond+consumers {
				r.Fatalf("%d permits in the ten seconds from %v", end-i, at)
			}
		}
		require.GreaterOrEqual(r, float64(len(permits)), 0.99*30*float64(perSecond)-1)
	})
}
