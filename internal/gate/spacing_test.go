package gate

import (
	"errors"
	"fmt"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A spacingTest has a gate with keys and a rate limit. It grants permits without waiting for the
// limit, so that a test controls all times.
type spacingTest struct {
	*testing.T

	gate     *Gate
	extended Hold // the argument of the latest call of OnExtend
}

func testSpacing(t *testing.T, interval time.Duration, test func(s *spacingTest)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := &spacingTest{T: t}
		s.gate = New(Config{
			Interval:    interval,
			Alone:       true,
			Concurrency: 10,
			Unit:        time.Second,
			Horizon:     time.Hour,
			OnTrip:      func(Hold) {},
			OnExtend:    func(h Hold) { s.extended = h },
			OnReset:     func(Hold, time.Duration, string) {},
		})
		defer s.gate.Stop()
		test(s)
	})
}

func (s *spacingTest) start(key string) Permit {
	scheduler := NewScheduler[int](s.gate, 1)
	scheduler.Add(Arrival{Key: key}, 0)
	_, permit := scheduler.Start(Permit{gate: s.gate})
	require.True(s, permit.Granted(), "the key %q must wait", key)
	return permit
}

// trip holds back each of the keys for a second.
func (s *spacingTest) trip(keys ...string) {
	for _, key := range keys {
		p := s.start(key)
		p.ReportUnavailable("1", time.Second, errDown)
		p.Release()
	}
}

// succeed lets a call of the key succeed a second from now.
func (s *spacingTest) succeed(key string) {
	time.Sleep(time.Second)
	p := s.start(key)
	p.ReportAvailable()
	p.Release()
}

// holdBack trips the key "down" and as many others as are needed to hold back the given number. It
// returns after the outage has lasted for the given time, in which another key has succeeded.
func (s *spacingTest) holdBack(keys int, outage time.Duration) {
	s.trip("down")
	for i := range keys - 1 {
		s.trip(fmt.Sprint("down ", i))
	}
	s.succeed("healthy")
	time.Sleep(outage - time.Second)
}

// failProbe lets a probe of the key "down" fail, and returns the time until its next probe.
func (s *spacingTest) failProbe(retryAfter time.Duration) time.Duration {
	p := s.start("down")
	defer p.Release()
	require.NotZero(s, p.probeID)
	p.ReportUnavailable("1", retryAfter, errDown)
	return time.Until(s.extended.NextProbe)
}

// unspaced is the time between a key's first two probes, unless they are spaced.
const unspaced = 2 * minProbeInterval

func TestProbesUseAQuarterOfTheRate(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		keys, replicas int
		want           time.Duration
	}{
		{keys: 1, replicas: 1, want: 4 * time.Second},
		{keys: 5, replicas: 1, want: 20 * time.Second},
		{keys: 5, replicas: 3, want: time.Minute},
	} {
		testSpacing(t, time.Second, func(s *spacingTest) {
			s.gate.SetShare(c.replicas, time.Now(), time.Now().Add(time.Hour))
			s.holdBack(c.keys, 10*time.Minute)
			assert.Equal(s, c.want, s.failProbe(0), c)
		})
	}
}

func TestProbesAreNotSpacedWithoutARateLimit(t *testing.T) {
	t.Parallel()
	testSpacing(t, 0, func(s *spacingTest) {
		s.holdBack(100, 10*time.Minute)
		assert.Equal(s, unspaced, s.failProbe(0))
	})
}

func TestProbesAreSpacedOnlyAfterAnotherKeyHasSucceeded(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		events func(s *spacingTest)
		spaced bool
	}{
		"no success": {events: func(s *spacingTest) { s.trip("down", "other") }},
		"a success before the trip": {events: func(s *spacingTest) {
			s.succeed("other")
			s.trip("down")
		}},
		"a success after the trip": {spaced: true, events: func(s *spacingTest) {
			s.trip("down")
			s.succeed("other")
		}},
		"another key's probe": {spaced: true, events: func(s *spacingTest) {
			s.trip("down", "other")
			s.succeed("other")
		}},
		"the key's own probe in an earlier outage": {events: func(s *spacingTest) {
			s.trip("down")
			s.succeed("down")
			s.trip("down")
		}},
		"the key's own call from before the trip": {events: func(s *spacingTest) {
			older := s.start("down")
			s.trip("down")
			time.Sleep(time.Second)
			older.ReportAvailable()
			older.Release()
		}},
		"a call without a key": {events: func(s *spacingTest) {
			s.trip("down")
			time.Sleep(time.Second)
			take(s.T, s.gate).ReportAvailable()
		}},
	} {
		testSpacing(t, time.Minute, func(s *spacingTest) {
			c.events(s)
			time.Sleep(10 * time.Minute)
			assert.Equal(s, c.spaced, s.failProbe(0) > unspaced, name)
		})
	}
}

func TestProbesOfAWholeQueueAreNotSpaced(t *testing.T) {
	t.Parallel()
	testSpacing(t, time.Minute, func(s *spacingTest) {
		take(s.T, s.gate).ReportUnavailable("1", time.Second, errDown)
		s.succeed("healthy")
		time.Sleep(time.Minute)
		take(s.T, s.gate).ReportUnavailable("1", 0, errDown)
		assert.Equal(s, unspaced, time.Until(s.extended.NextProbe))
	})
}

func TestLimitsOfTheGapBetweenProbes(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ outage, maxAge, want time.Duration }{
		"a quarter of the outage": {outage: time.Minute, want: 15 * time.Second},
		"four minutes":            {outage: 20 * time.Minute, want: 4 * time.Minute},
		"half of MaxAge":          {outage: 20 * time.Minute, maxAge: 3 * time.Minute, want: 90 * time.Second},
		"a long MaxAge":           {outage: 20 * time.Minute, maxAge: time.Hour, want: 4 * time.Minute},
		"the usual interval":      {outage: 4 * time.Second, want: unspaced},
	} {
		testSpacing(t, time.Hour, func(s *spacingTest) {
			s.gate.config.MaxAge = c.maxAge
			s.holdBack(1, c.outage/2)
			// A key without messages would be released.
			s.gate.update(func(now time.Time) { s.gate.keys.byName["down"].deferredAt = now })
			time.Sleep(c.outage / 2)
			assert.Equal(s, c.want, s.failProbe(0), name)
		})
	}
}

func TestGapBetweenProbesDoesNotOverflow(t *testing.T) {
	t.Parallel()
	for _, interval := range []time.Duration{time.Hour, 24 * time.Hour, math.MaxInt64} {
		testSpacing(t, interval, func(s *spacingTest) {
			s.gate.SetShare(10, time.Now(), time.Now().Add(time.Hour))
			s.holdBack(3000, time.Minute)
			assert.Equal(s, 15*time.Second, s.failProbe(0), interval)
		})
	}
}

func TestLongerOfGapAndRetryAfterApplies(t *testing.T) {
	t.Parallel()
	for retryAfter, want := range map[time.Duration]time.Duration{
		10 * time.Second: time.Minute,
		10 * time.Minute: 10 * time.Minute,
	} {
		testSpacing(t, time.Hour, func(s *spacingTest) {
			s.holdBack(1, 4*time.Minute)
			assert.Equal(s, want, s.failProbe(retryAfter))
			announced := s.gate.keys.byName["down"].breaker.downUntil
			assert.Equal(s, retryAfter, time.Until(announced), "a gap announces no outage")
		})
	}
}

func TestOnlyAFailedProbeStartsAGap(t *testing.T) {
	t.Parallel()
	testSpacing(t, time.Hour, func(s *spacingTest) {
		older := s.start("down")
		s.holdBack(1, 4*time.Minute)
		older.ReportUnavailable("2", 0, errDown)
		older.Release()
		assert.Equal(s, time.Minute, s.failProbe(0), "the first probe starts at once")
	})
}

func TestHoldShowsTheFailureThatStartedTheGap(t *testing.T) {
	t.Parallel()
	testSpacing(t, time.Hour, func(s *spacingTest) {
		older := s.start("down")
		s.holdBack(1, 4*time.Minute)
		probe := s.start("down")
		older.ReportUnavailable("2", 30*time.Second, errDown)
		errProbe := errors.New("the probe has failed")
		probe.ReportUnavailable("1", 0, errProbe)
		assert.Equal(s, time.Minute, time.Until(s.extended.NextProbe))
		assert.Equal(s, errProbe, s.extended.LastErr)
	})
}

// longestStayAfterProbe defers many messages of the key "down". It returns the longest time for
// which one of them stays in the ladder after the next probe is due.
func (s *spacingTest) longestStayAfterProbe() (longest time.Duration) {
	scheduler := NewScheduler[int](s.gate, 1)
	for range 100 {
		scheduler.Add(Arrival{Key: "down"}, 0)
		step := scheduler.Next(time.Second)
		require.Equal(s, Defer, step.Action)
		longest = max(longest, step.Wait-time.Until(s.extended.NextProbe))
	}
	return longest
}

func TestMessagesReturnFromAGapBeforeTheyAreTooOld(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		interval, maxAge time.Duration
		early            bool
	}{
		"a gap":                   {interval: time.Minute, maxAge: 2 * time.Minute, early: true},
		"no MaxAge":               {interval: time.Minute},
		"no rate limit":           {maxAge: 2 * time.Minute},
		"a rate with room enough": {interval: time.Millisecond, maxAge: 2 * time.Minute},
	} {
		testSpacing(t, c.interval, func(s *spacingTest) {
			s.gate.config.MaxAge = c.maxAge
			s.holdBack(1, 10*time.Minute)
			s.failProbe(0)
			assert.Equal(s, c.early, s.longestStayAfterProbe() <= 30*time.Second, name)
		})
	}
}
