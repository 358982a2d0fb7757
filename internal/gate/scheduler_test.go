//go:build !race

package gate

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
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
			m := newModel(10, c.prefetch, takes(c.callTime))
			m.send(c.messages, 1)
			m.run(time.Hour)
			require.Len(t, m.waits[false], c.messages)
			withAllHandlers := c.callTime * time.Duration(c.messages/10)
			assert.Greater(t, withAllHandlers.Seconds()/m.lastEnd.Seconds(), 0.8, c)
			assert.LessOrEqual(t, m.deferrals, c.deferralsEach*c.messages, c)
		})
	}
}

// The first messages are deferred before the key's speed is known.
func TestBurstOfANewKeyLeavesNoHandlerIdle(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newModel(10, 100, takes(200*time.Millisecond))
		m.send(2000, 1)
		m.run(time.Hour)
		assert.Less(t, m.idleTime(0), time.Second/2)
	})
}

func TestUnequalKeysLoseLittleSpeed(t *testing.T) {
	t.Parallel()
	for _, messages := range []int{600, 6000} {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(2, 2))
			m := newModel(10, 100, func(string) (time.Duration, error) { return time.Duration(1e8 + random.Int64N(2e8)), nil })
			for customers := rand.NewZipf(random, 1.1, 2, 299); len(m.queue) < messages; {
				m.enqueue(fmt.Sprint(customers.Uint64()))
			}
			m.run(time.Hour)
			require.Len(t, m.waits[false], messages)
			assert.Less(t, m.lastEnd.Seconds()/m.timeWithoutKeys().Seconds(), 1.2)
			assert.Less(t, m.deferrals, 3*messages)
		})
	}
}

func TestBurstsDoNotDelayOtherKeys(t *testing.T) {
	t.Parallel()
	for _, keys := range []int{1, 3, 9} {
		synctest.Test(t, func(t *testing.T) {
			m := newModel(10, 100, takes(200*time.Millisecond))
			m.send(2000, keys)
			m.sendBystanders(0, 70*time.Second, 100*time.Millisecond)
			m.run(time.Hour)
			assert.Len(t, m.waits[false], 2000)
			assert.Less(t, m.bystandersWait(99), 39*time.Second/50, "a fiftieth of the wait without keys; %d keys", keys)
		})
	}
}

// A call ends every few milliseconds, but deferring is still several times as fast.
func TestBurstOfQuickCallsIsDeferred(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		random := rand.New(rand.NewPCG(1, 1))
		m := newModel(10, 100, func(string) (time.Duration, error) { return time.Duration(15e6 + random.Int64N(30e6)), nil })
		m.bystanderCall = time.Millisecond
		m.send(5000, 1)
		m.sendBystanders(3*time.Second, 15*time.Second, 100*time.Millisecond)
		m.run(time.Hour)
		assert.Less(t, m.bystandersWait(100), 2*time.Second)
	})
}

func TestManyBusyKeysLeaveAHandlerForOthers(t *testing.T) {
	t.Parallel()
	for _, keys := range []int{10, 20, 40, 60} {
		synctest.Test(t, func(t *testing.T) {
			m := newModel(10, 100, takes(3*time.Second))
			m.bystanderCall = time.Millisecond
			m.send(600, keys)
			m.sendBystanders(10*time.Second, 3*time.Minute, time.Second/4)
			m.run(time.Hour)
			assert.Len(t, m.waits[false], 600)
			assert.Less(t, m.bystandersWait(95), 100*time.Millisecond, "%d keys", keys)
			assert.Less(t, m.lastEnd, 240*time.Second, "nine handlers need 200 s; %d keys", keys)
		})
	}
}

// The deferred messages are due, but a slow broker has not delivered them yet.
func TestKeysStayBusyWhileTheirMessagesAreLate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newModel(5, 50, takes(5*time.Second))
		m.ladderLateness, m.bystanderCall = time.Minute, time.Millisecond
		m.send(400, 8)
		m.sendBystanders(3*time.Second, 4*time.Second, time.Second)
		m.run(5*time.Second + 1)
		assert.Equal(t, "bystander 4", m.calls[5].key)
	})
}

func TestFourHandlersAllWorkForBusyKeys(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newModel(4, 40, takes(time.Second))
		m.bystanderCall = time.Millisecond
		m.send(800, 8)
		m.sendBystanders(5*time.Second, time.Minute, time.Second/4)
		m.run(time.Hour)
		assert.InDelta(t, 4*60, m.handlerTime("", 0, time.Minute).Seconds(), 1)
		assert.LessOrEqual(t, m.bystandersWait(100), time.Second, "others get the next free handler")
	})
}

func TestBusyKeysGetEqualHandlerTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newModel(10, 100, func(key string) (time.Duration, error) {
			if key == "quick" {
				return 100 * time.Millisecond, nil
			}
			return 3 * time.Second, nil
		})
		m.send(1000, 19)
		m.enqueue(slices.Repeat([]string{"quick"}, 2000)...)
		m.run(4 * time.Minute)
		equalPart := m.handlerTime("", 0, m.now()) / 20
		for _, key := range []string{"quick", "trouble 0", "trouble 18"} {
			assert.InEpsilon(t, equalPart, m.handlerTime(key, 0, m.now()), 0.25, key)
		}
	})
}

// Each customer sends little at a time, but together they send half as much again as is handled.
func TestSteadyOverloadStarvesNoKey(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const keys, callTime = 20, 200 * time.Millisecond
		m := newModel(10, 100, takes(callTime))
		for i := range 9000 {
			m.after(time.Duration(i)*callTime/15, func() { m.enqueue(fmt.Sprint(i % keys)) })
		}
		m.run(2 * time.Minute)
		for i := range keys {
			assert.Greater(t, m.handlerTime(fmt.Sprint(i), 0, m.now()), m.handlerTime("", 0, m.now())/keys*2/3)
		}
	})
}

func TestManySmallCustomersGoBeforeBusyKeys(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newModel(10, 100, takes(time.Second))
		m.send(2000, 20)
		for i := range 3000 { // work for six handlers
			m.after(5*time.Second+time.Duration(i)*m.bystanderCall/6, func() {
				m.queue = append(m.queue, &message{key: fmt.Sprint(i % 500), bystander: true, sent: time.Now()})
			})
		}
		m.run(2 * time.Minute)
		require.Len(t, m.waits[true], 3000)
		assert.Less(t, m.bystandersWait(95), time.Second)
	})
}

func TestKeyRecoversDuringAnOrdinaryBacklog(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		failed := false
		m := newModel(10, 100, func(key string) (time.Duration, error) {
			if key == "flaky" && !failed {
				failed = true
				return time.Millisecond, errDown
			}
			return 3 * time.Second, nil
		})
		m.enqueue("flaky")
		m.send(200, 200)
		m.enqueue("flaky")
		m.send(1000, 1000)
		m.run(2 * time.Minute)
		assert.Equal(t, 3*time.Second+time.Millisecond, m.handlerTime("flaky", 0, m.now()))
	})
}

// After its first call, the key "long" has used far more handler time than each of the busy keys.
func TestLongCallsAreNotPunishedForLong(t *testing.T) {
	t.Parallel()
	for _, err := range []error{nil, errDown} {
		synctest.Test(t, func(t *testing.T) {
			first := true
			m := newModel(4, 40, func(key string) (time.Duration, error) {
				if key == "long" && first {
					first = false
					return time.Minute, err
				}
				return time.Second, nil
			})
			m.enqueue("long")
			m.send(2000, 15)
			m.after(70*time.Second, func() { m.enqueue("long") })
			m.run(85 * time.Second)
			assert.Positive(t, m.handlerTime("long", 70*time.Second, m.now()), err)
		})
	}
}

func TestCrowdIsRecognizedWithASmallPrefetch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		random := rand.New(rand.NewPCG(1, 1))
		m := newModel(10, 20, func(string) (time.Duration, error) { return time.Duration(random.Int64N(2e9)), nil })
		for range 2000 {
			m.enqueue(fmt.Sprint(random.IntN(200)))
		}
		m.run(time.Hour)
		assert.Less(t, m.deferrals, 100)
		assert.Less(t, m.lastEnd, 210*time.Second)
	})
}

func TestSmallBurstOvertakesBusyKeys(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newModel(10, 100, func(key string) (time.Duration, error) {
			if key == "small" {
				return 10 * time.Millisecond, nil
			}
			return 10 * time.Second, nil
		})
		m.send(600, 40)
		m.after(15*time.Second, func() { m.enqueue(slices.Repeat([]string{"small"}, 10)...) })
		m.run(time.Minute)
		assert.Equal(t, 100*time.Millisecond, m.handlerTime("small", 0, 16*time.Second))
	})
}

func TestShortOutageOfALargeBacklogCostsLessThanAMinute(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		recovery := time.Now().Add(2 * time.Second)
		m := newModel(10, 100, func(string) (time.Duration, error) {
			if time.Now().Before(recovery) {
				return time.Millisecond, errDown
			}
			return time.Millisecond, nil
		})
		m.send(15_000, 1)
		m.run(time.Hour)
		assert.Len(t, m.waits[false], 15_000)
		assert.Less(t, m.lastEnd, time.Minute)
	})
}

// At first, the messages return so soon that the limit on deferrals keeps others in the queue.
func TestLongTroubleOfALargeBacklogDelaysOthersOnlyAtFirst(t *testing.T) {
	t.Parallel()
	for _, err := range []error{errDown, context.DeadlineExceeded} {
		synctest.Test(t, func(t *testing.T) {
			m := newModel(10, 100, func(string) (time.Duration, error) { return 5 * time.Second, err })
			m.send(15_000, 1)
			m.sendBystanders(3*time.Minute, 10*time.Minute, time.Second)
			m.run(10 * time.Minute)
			assert.Less(t, m.bystandersWait(100), time.Second, err)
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
			m := newModel(10, 100, func(string) (time.Duration, error) {
				if time.Now().Before(recovery) {
					return timeout, errDown
				}
				return time.Millisecond, nil
			})
			m.send(200, keys)
			m.sendBystanders(firstCalls, outage, 100*time.Millisecond)
			m.run(time.Hour)
			assert.Len(t, m.waits[false], 200)
			assert.Less(t, m.bystandersWait(100), 100*time.Millisecond, "%d keys", keys)
		})
	}
}

func TestBacklogStaysInTheQueueIfAllKeysAreDown(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newModel(10, 20, func(string) (time.Duration, error) { return time.Millisecond, errDown })
		m.send(30_000, 5)
		m.run(20 * time.Second)
		assert.InDelta(t, 10_000+20*250, m.deferrals, 10)
		assert.Greater(t, len(m.queue), 14_000)
		assert.True(t, m.replicas[0].gate.CausedDelay(m.began), "the backlog must not be logged as late")
	})
}

func TestBurstBeyondTheLimitOfDeferralsIsLate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newModel(10, 20, func(key string) (time.Duration, error) {
			if key == "down" {
				return time.Millisecond, errDown
			}
			return time.Second, nil
		})
		for range 300 { // some customer is always down
			m.enqueue("down")
			m.send(100, 1)
		}
		m.after(50*time.Second, func() { assert.True(t, m.replicas[0].gate.HoldsBack("down")) })
		m.run(time.Minute)
		assert.InDelta(t, 10_000+60*250, m.deferrals, 100, "the limit is reached")
		assert.False(t, m.replicas[0].gate.CausedDelay(m.began))
	})
}

// A hold that begins during the wait for the rate limit must still stop the call.
func TestKeyIsHeldBetweenNextAndStart(t *testing.T) {
	t.Parallel()
	g := newKeyedGate(10)
	defer g.Stop()
	running := start(g, "a", 1)
	s := NewScheduler[int](g, 10)
	s.Add(Arrival{Key: "a"}, 7)
	require.Equal(t, Start, s.Next(time.Hour).Action)
	running[0].ReportUnavailable("1", time.Hour, errDown)
	_, permit := s.Start(take(t, g))
	assert.False(t, permit.Granted())
	assert.Equal(t, []int{7}, s.TakeAll())
}

// start starts up to n handlers for a key.
func start(g *Gate, key string, n int) (running []Permit) {
	s := NewScheduler[int](g, n)
	for range n {
		s.Add(Arrival{Key: key}, 0)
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

func TestHeldBackKeysAreLimited(t *testing.T) {
	t.Parallel()
	g := newKeyedGate(10)
	defer g.Stop()
	var released []Hold
	g.config.OnReset = func(h Hold, _ time.Duration, _ string) { released = append(released, h) }
	holdBack := func(key string) {
		permit := start(g, key, 1)[0]
		permit.ReportUnavailable("1", time.Hour, errDown)
		permit.Release()
	}
	holdBack("has a backlog")
	for i := range maxHeldKeys - 1 {
		holdBack(fmt.Sprint(i))
	}
	require.Empty(t, released)

	s := NewScheduler[int](g, 10)
	s.Add(Arrival{Key: "has a backlog"}, 0)
	require.Equal(t, Defer, s.Next(time.Second).Action)
	holdBack("new")
	require.Len(t, released, 1)
	assert.Equal(t, "0", released[0].Key, "it has had no message for the longest time")
	assert.Equal(t, maxHeldKeys, released[0].Total)
	assert.True(t, g.HoldsBack("has a backlog"))
	assert.True(t, g.HoldsBack("new"))

	permit := start(g, "0", 1)[0]
	permit.ReportUnavailable("2", 0, errDown)
	permit.Release()
	assert.True(t, g.HoldsBack("0"), "one failure is enough")

	for i := range 2 * maxIdleKeys {
		holdBack(fmt.Sprint("more-", i))
	}
	g.update(func(time.Time) { assert.Len(t, g.keys.byName, maxHeldKeys+maxIdleKeys) })
}

func TestDrainingSchedulerDefersAllMessages(t *testing.T) {
	t.Parallel()
	s := NewScheduler[int](newKeyedGate(10), 10)
	s.Add(Arrival{Key: "idle"}, 7)
	step := s.Next(0)
	assert.Equal(t, 7, step.Message)
	assert.Equal(t, Defer, step.Action)
	assert.Positive(t, step.Wait)
}

// A failed probe is deferred. Probes that ignored the limit would run up a debt, and no other
// message could be deferred until that is paid.
func TestProbesWaitForTheLimitOnDeferrals(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newKeyedGate(10)
		defer g.Stop()
		first := start(g, "down", 1)[0]
		first.ReportUnavailable("1", time.Second, errDown)
		first.Release()
		time.Sleep(time.Minute)
		s := NewScheduler[int](g, 10)
		for range deferralBurst {
			s.Add(Arrival{Key: "other"}, 0)
			require.Equal(t, Defer, s.Next(0).Action)
		}

		assert.Empty(t, start(g, "down", 1))
		assert.Len(t, start(g, "healthy", 1), 1)
		time.Sleep(deferralInterval)
		assert.Len(t, start(g, "down", 1), 1)
	})
}
