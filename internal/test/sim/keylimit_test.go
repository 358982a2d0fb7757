package sim_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/test/testserver"
)

// This file tests the promises of KeyLimit that need a large backlog, or an exact timing.

const limitedKey, otherKey = "limited", "other"

var fiveASecond = ladder.Limit{Rate: ladder.Rate{Messages: 5}}

// A limitSite is a workSite whose consumers limit limitedKey, and record their calls.
type limitSite struct {
	workSite
	log *logText

	callsMu  sync.Mutex // guards the following
	callTime time.Duration
	calls    []keyCall
}

type keyCall struct {
	key, replica    string
	attempt         int
	waited          time.Duration // since the message was sent
	started, ending time.Time
}

func withLimitSite(t *testing.T, limit ladder.Limit, test func(*limitSite)) {
	t.Helper()
	withWorkSite(t, ladder.Config{Levels: longLevels}, func(site workSite) {
		site.config.Concurrency = 10
		site.config.Key = func(d *ladder.Delivery) string { return d.Type }
		site.config.KeyLimit = func(key string) ladder.Limit {
			if key == limitedKey {
				return limit
			}
			return ladder.Limit{}
		}
		test(&limitSite{workSite: site, log: new(logText), callTime: 20 * time.Millisecond})
	})
}

// addReplica starts a consumer whose handler ignores its context.
func (s *limitSite) addReplica(name string) (_ *ladder.Consumer, stop func()) {
	s.config.Connection = s.connect(&client{name: name})
	s.config.Connection.Logger = slog.New(slog.NewTextHandler(s.log, nil))
	return s.run(func(_ context.Context, d *ladder.Delivery) error {
		sent, err := time.Parse(time.RFC3339Nano, d.AppId)
		s.callsMu.Lock()
		callTime := s.callTime
		s.calls = append(s.calls, keyCall{
			key:     d.Type,
			replica: name,
			attempt: d.Attempt,
			waited:  time.Since(sent),
			started: time.Now(),
			ending:  time.Now().Add(callTime),
		})
		s.callsMu.Unlock()
		time.Sleep(callTime)
		return err
	})
}

// addReplicas returns when the new replicas have counted each other.
func (s *limitSite) addReplicas(n int) (stops []func()) {
	for i := range n {
		_, stop := s.addReplica(replicaName(i))
		stops = append(stops, stop)
	}
	time.Sleep(joinTime)
	return stops
}

// bePassive declares the work queue, and makes the following replicas passive.
func (s *limitSite) bePassive() {
	_, stop := s.addReplica("declaring consumer")
	stop()
	s.config.Passive = true
	s.config.Destinations = nil
	s.config.QueueArguments = nil
}

func (s *limitSite) setCallTime(d time.Duration) {
	s.callsMu.Lock()
	defer s.callsMu.Unlock()
	s.callTime = d
}

func (s *limitSite) sendKey(key string, n int) {
	content := amqp.Publishing{Type: key, AppId: time.Now().Format(time.RFC3339Nano), Body: anyMessage.Body}
	batch := slices.Repeat([]ladder.Message{{Destination: workQueue, Publishing: content}}, n)
	require.NoError(s.t, s.publisher.PublishBatch(s.t.Context(), batch))
}

func (s *limitSite) callsOf(key string) []keyCall {
	s.callsMu.Lock()
	defer s.callsMu.Unlock()
	return slices.DeleteFunc(slices.Clone(s.calls), func(c keyCall) bool { return c.key != key })
}

// startsDuring waits, and returns how many calls of limitedKey have started in that time.
func (s *limitSite) startsDuring(d time.Duration) int {
	before := len(s.callsOf(limitedKey))
	time.Sleep(d)
	return len(s.callsOf(limitedKey)) - before
}

// mostStarts returns the most calls of limitedKey that have started within one rateWindow.
func (s *limitSite) mostStarts() (most int) {
	calls := s.callsOf(limitedKey)
	first := 0
	for last, c := range calls {
		for c.started.Sub(calls[first].started) >= rateWindow {
			first++
		}
		most = max(most, last-first+1)
	}
	return most
}

// mostRunning returns the most calls of limitedKey that have run at the same time.
func (s *limitSite) mostRunning() (most int) {
	var running []keyCall
	for _, c := range s.callsOf(limitedKey) {
		running = slices.DeleteFunc(running, func(other keyCall) bool { return !other.ending.After(c.started) })
		running = append(running, c)
		most = max(most, len(running))
	}
	return most
}

func (s *limitSite) rosterName() string { return entry.Of(s.ladder.String(), workQueue).Roster() }

// roster returns the number of the roster queue's consumers, and how often it was polled.
func (s *limitSite) roster() (members, polls int) {
	s.broker.update(func() {
		q := s.broker.queues[s.rosterName()]
		members = len(q.consumers)
		polls = q.polls
	})
	return members, polls
}

func (s *limitSite) members() int {
	members, _ := s.roster()
	return members
}

// checkBacklog sends a backlog with five a second to three replicas, and ten other messages a
// second.
func (s *limitSite) checkBacklog(backlog int) {
	const replicas, othersGap = 3, 100 * time.Millisecond
	s.config.LateAfter = 10 * time.Second
	s.addReplicas(replicas)
	s.sendKey(limitedKey, backlog)
	atFullRate := time.Duration(backlog) * time.Second / 5
	// The rate is measured before the last messages, which are too few to reach each replica in time.
	measured := backlog * 3 / 4
	deadline := time.Now().Add(atFullRate * 3 / 4 * 10 / 9)
	end := time.Now().Add(atFullRate*10/9 + time.Minute)
	others := int(min(atFullRate, 3*time.Minute) / othersGap)
	for i := range others {
		s.sendKey(fmt.Sprint(otherKey, i%20), 1)
		time.Sleep(othersGap)
	}
	time.Sleep(time.Until(end))

	calls := s.callsOf(limitedKey)
	require.Equal(s.t, backlog, len(calls)) //nolint:testifylint // Len would print the calls
	assert.LessOrEqual(s.t, calls[measured-1].started, deadline, "at 90 % of the rate")
	assert.LessOrEqual(s.t, s.mostStarts(), 50+replicas)
	s.callsMu.Lock()
	defer s.callsMu.Unlock()
	prompt := 0
	for _, c := range s.calls {
		require.Equal(s.t, 1, c.attempt)
		if strings.HasPrefix(c.key, otherKey) && c.waited <= time.Second {
			prompt++
		}
	}
	assert.GreaterOrEqual(s.t, prompt, others*99/100, "other messages that have started within a second")
	assert.Zero(s.t, s.log.count("is late"))
}

var limitSetups = map[string]func(*limitSite){
	"default":       func(*limitSite) {},
	"passive":       (*limitSite).bePassive,
	"single active": func(s *limitSite) { s.config.QueueArguments = amqp.Table{"x-single-active-consumer": true} },
	"RateLimit":     func(s *limitSite) { s.config.RateLimit = ladder.Rate{Messages: 100} },
	"Concurrency 1": func(s *limitSite) { s.config.Concurrency = 1 },
	"Prefetch 10":   func(s *limitSite) { s.config.Prefetch = 10 },
	"Prefetch 1": func(s *limitSite) {
		s.config.Concurrency = 1
		s.config.Prefetch = 1
	},
}

func checkBacklogInEachSetup(t *testing.T, backlog int) {
	t.Helper()
	for name, setUp := range limitSetups {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withLimitSite(t, fiveASecond, func(s *limitSite) {
				setUp(s)
				s.checkBacklog(backlog)
			})
		})
	}
}

func TestBacklogUsesItsLimitAndDelaysNobody(t *testing.T) {
	t.Parallel()
	checkBacklogInEachSetup(t, 400)
}

func TestFaultLongBacklogUsesItsLimitAndDelaysNobody(t *testing.T) {
	testserver.Slow(t)
	t.Parallel()
	checkBacklogInEachSetup(t, 10_000)
}

func TestKeyRateIsKeptAndUsedWhileReplicasJoinAndLeave(t *testing.T) {
	t.Parallel()
	withLimitSite(t, fiveASecond, func(s *limitSite) {
		const phase, fullPhase = 30 * time.Second, 150
		stops := s.addReplicas(1)
		s.sendKey(limitedKey, 1200)
		join := func() {
			_, stop := s.addReplica(replicaName(len(stops)))
			stops = append(stops, stop)
		}
		for i, change := range []func(){func() {}, join, join, stops[0], join, func() { stops[1](); stops[2]() }} {
			change()
			time.Sleep(joinTime)
			assert.GreaterOrEqual(s.t, s.startsDuring(phase), fullPhase*9/10, "after change %d", i)
		}
		assert.LessOrEqual(s.t, s.mostStarts(), 50+3)
	})
}

func TestKeyConcurrencyIsKeptWhileReplicasJoinAndLeave(t *testing.T) {
	t.Parallel()
	withLimitSite(t, ladder.Limit{Concurrency: 6}, func(s *limitSite) {
		const phase, fullPhase = 20 * time.Second, 120
		s.setCallTime(time.Second)
		stops := s.addReplicas(1)
		s.sendKey(limitedKey, 800)
		join := func() { s.addReplica("further consumer") }
		for i, change := range []func(){func() {}, join, join, stops[0]} {
			change()
			time.Sleep(joinTime)
			assert.GreaterOrEqual(s.t, s.startsDuring(phase), fullPhase*9/10, "after change %d", i)
		}
		assert.Equal(s.t, 6, s.mostRunning())
	})
}

func TestStoppingReplicaIsCountedUntilItsHandlersEnd(t *testing.T) {
	t.Parallel()
	withLimitSite(t, ladder.Limit{Concurrency: 4}, func(s *limitSite) {
		const longCall = 15 * time.Second
		s.setCallTime(longCall)
		stops := s.addReplicas(2)
		s.sendKey(limitedKey, 20)
		time.Sleep(time.Second)
		go stops[0]()
		time.Sleep(longCall - 2*time.Second)
		assert.Equal(s.t, 2, s.members())
		time.Sleep(joinTime)
		assert.Equal(s.t, 1, s.members())
		time.Sleep(5 * time.Minute)
		assert.Len(s.t, s.callsOf(limitedKey), 20)
		assert.Equal(s.t, 4, s.mostRunning())
	})
}

// After the pause, the replica without a handler could otherwise find itself alone.
func TestPausedReplicaIsCountedUntilItsHandlersEnd(t *testing.T) {
	t.Parallel()
	withLimitSite(t, ladder.Limit{Concurrency: 4}, func(s *limitSite) {
		const pauseLength = 40 * time.Second
		s.setCallTime(2 * time.Minute)
		s.addReplicas(2)
		s.sendKey(limitedKey, 1)
		s.broker.update(func() { s.pauseQueue(pauseLength) })
		time.Sleep(pauseLength - time.Second)
		assert.Equal(s.t, 1, s.members())

		s.setCallTime(10 * time.Second)
		s.sendKey(limitedKey, 20)
		time.Sleep(noticeLimit)
		assert.Equal(s.t, 2, s.members(), "each replica is counted once")
		time.Sleep(5 * time.Minute)
		assert.Len(s.t, s.callsOf(limitedKey), 21)
		assert.Equal(s.t, 4, s.mostRunning())
	})
}

func TestIdleReplicasDoNotPollAndStartAtOnce(t *testing.T) {
	t.Parallel()
	for _, passive := range []bool{false, true} {
		withLimitSite(t, ladder.Limit{Concurrency: 6}, func(s *limitSite) {
			const replicas = 3
			if passive {
				s.bePassive()
			}
			s.addReplicas(replicas)
			s.sendKey(limitedKey, replicas) // a passive consumer joins at its first message
			for range 3 {
				time.Sleep(time.Minute)
				_, pollsBefore := s.roster()
				time.Sleep(5 * time.Minute)
				_, polls := s.roster()
				assert.Equal(s.t, pollsBefore, polls, "passive %t", passive)
				s.sendKey(limitedKey, 2*replicas)
			}
			time.Sleep(time.Minute)
			calls := s.callsOf(limitedKey)
			require.Len(s.t, calls, 7*replicas)
			for _, c := range calls[replicas:] {
				assert.Less(s.t, c.waited, 100*time.Millisecond, "passive %t", passive)
			}
		})
	}
}

func TestStandbyTakesNoShare(t *testing.T) {
	t.Parallel()
	for _, passive := range []bool{false, true} {
		withLimitSite(t, fiveASecond, func(s *limitSite) {
			const phase, fullPhase = 30 * time.Second, 150
			s.config.QueueArguments = amqp.Table{"x-single-active-consumer": true}
			if passive {
				s.bePassive()
			}
			stops := s.addReplicas(3)
			s.sendKey(limitedKey, 600)
			for _, stop := range stops {
				assert.GreaterOrEqual(s.t, s.startsDuring(phase), fullPhase*9/10, "passive %t", passive)
				assert.Equal(s.t, 1, s.members(), "passive %t", passive)
				stop()
			}
		})
	}
}

// After a cut, the replica that was active can come back as a standby, with its limits in memory.
func TestFormerActiveReplicaGivesUpItsShare(t *testing.T) {
	t.Parallel()
	withLimitSite(t, fiveASecond, func(s *limitSite) {
		const phase, fullPhase = 30 * time.Second, 150
		s.config.QueueArguments = amqp.Table{"x-single-active-consumer": true}
		s.addReplicas(2)
		s.sendKey(limitedKey, 1500)
		time.Sleep(time.Minute)
		s.broker.update(func() { s.broker.queues[workQueue].consumers[0].connection.close() })
		time.Sleep(rateWindow)
		assert.GreaterOrEqual(s.t, s.startsDuring(phase), fullPhase*9/10)
		assert.Equal(s.t, 1, s.members())
	})
}

func TestUnavailableRosterDelaysOnlyLimitedKeys(t *testing.T) {
	t.Parallel()
	limit := ladder.Limit{Rate: fiveASecond.Rate, Concurrency: 4}
	withLimitSite(t, limit, func(s *limitSite) {
		const backlog, downtime = 300, time.Minute
		first, _ := s.addReplica("first consumer")
		s.addReplicas(1)
		s.sendKey(limitedKey, backlog)
		time.Sleep(rateWindow)
		s.broker.update(func() { s.broker.killNodeOf(s.rosterName(), downtime) })
		time.Sleep(joinTime)

		s.sendKey(otherKey, 10)
		assert.Zero(s.t, s.startsDuring(downtime/2))
		assert.ErrorContains(s.t, first.Healthy(), "share the KeyLimit")
		assert.Equal(s.t, 2, s.log.count("does not know its share"))
		others := s.callsOf(otherKey)
		assert.Len(s.t, others, 10)
		for _, c := range others {
			assert.Less(s.t, c.waited, time.Second)
		}

		time.Sleep(4 * time.Minute)
		assert.NoError(s.t, first.Healthy())
		assert.Len(s.t, s.callsOf(limitedKey), backlog)
		assert.LessOrEqual(s.t, s.mostStarts(), 50+2)
	})
}

// A new process has no share yet, so it defers the message that has killed its predecessor.
func TestKillerOfALimitedKeyIsFound(t *testing.T) {
	t.Parallel()
	s := &scenario{
		version:      newVersion,
		confirmDelay: promptly,
		ladderType:   ladder.Quorum,
		queueType:    ladder.Quorum,
		replicas:     2,
		concurrency:  1,
		prefetch:     1,
		batchSize:    1,
		keys:         []string{limitedKey},
		messages:     []plannedMessage{{name: "m000", key: limitedKey, handlerTime: 2 * time.Second, kills: true}},
	}
	s.killers = 1
	s.firstLimits = map[string]keyLimit{limitedKey: {concurrency: 2}}
	for _, passive := range []bool{false, true} {
		s.passive = passive
		synctest.Test(t, func(t *testing.T) {
			h := new(history)
			assert.Equal(t, 1, simulate(t, s, h).messages["m000"].failed, "passive %t", passive)
			assert.Empty(t, h.failureText(), "passive %t", passive)
		})
	}
}
