package sim_test

import (
	"cmp"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
)

// This file runs a scenario. All times are virtual.

const (
	stallLimit   = 10 * time.Minute // without progress; longer than any series of events
	runLimit     = 2 * time.Hour
	pollInterval = 5 * time.Second
	cutsPerEvent = 2
)

// A simulation is one run of a scenario.
type simulation struct {
	*scenario
	t      *testing.T
	ladder *ladder.Ladder
	stops  []func() // by replica

	mu                        sync.Mutex // guards the following, with all that they point to
	broker                    *broker
	checker                   *checker
	history                   *history
	outage, throttling, pause period
	neighbourStops            []func()
	rolloutBegan              bool                   // the outdated replica has started
	usedResults               map[string]int         // by message
	processes                 map[int]*client        // by replica
	troubles                  map[string]*keyTrouble // by key
	followUpState             followUpState
}

type keyTrouble struct{ outage, throttling, hang period }

func newSimulation(t *testing.T, sc *scenario, h *history) *simulation {
	t.Helper()
	l := sc.newLadder(t, sc.slack)
	h.began = time.Now()
	s := &simulation{scenario: sc, t: t, ladder: l, history: h, checker: newChecker(sc, h), usedResults: map[string]int{}}
	s.processes = map[int]*client{}
	s.followUpState = followUpState{keyOf: map[string]string{}, nameOf: map[string]string{}}
	s.troubles = map[string]*keyTrouble{"": {}}
	for _, key := range sc.keys {
		s.troubles[key] = new(keyTrouble)
	}
	s.broker = &broker{
		mu: &s.mu, history: h, checker: s.checker, version: sc.version, confirmDelay: sc.confirmDelay, storeTime: sc.storeTime,
		initialCount: sc.initialCount, exchanges: map[string]*exchange{}, queues: map[string]*queue{},
	}
	return s
}

func (s *scenario) newLadder(t *testing.T, slack float64) *ladder.Ladder {
	t.Helper()
	l, err := ladder.New(ladder.Config{Levels: cmp.Or(s.levels, levels), QueueType: s.ladderType, Slack: slack})
	require.NoError(t, err)
	return l
}

// simulate runs a scenario, and records it in h. Call it inside a synctest bubble.
func simulate(t *testing.T, sc *scenario, h *history) *checker {
	t.Helper()
	s := newSimulation(t, sc, h)
	if s.passive {
		stop := s.startConsumer(newProcess("declaring consumer"), false)
		stop()
	}
	for i := range s.replicas {
		s.stops = append(s.stops, s.startReplica(i))
	}
	published := s.startPublisher()
	lastPublish := time.Now().Add(s.publishingTime())
	for _, e := range s.events {
		time.Sleep(e.gap)
		s.broker.update(func() { s.apply(e) })
		if e.kind == consumerRestart {
			s.stops[e.replica]()
			s.stops[e.replica] = s.startReplica(e.replica)
		}
		if e.kind == interruptedStart {
			s.interruptStart(e.length)
		}
	}
	time.Sleep(time.Until(lastPublish))
	s.await(published, "the publisher")
	for !s.finish() {
		time.Sleep(pollInterval)
	}
	for _, stop := range s.stops {
		stop()
	}
	for _, stop := range s.neighbourStops { // no replica starts any more
		stop()
	}
	time.Sleep(stallLimit) // synctest reports the goroutines that remain after that
	return s.checker
}

// interruptStart runs a further consumer for a time that is usually too short for its bindings.
func (s *simulation) interruptStart(after time.Duration) {
	_, stop := s.runConsumer(newProcess("further consumer"), s.passive)
	s.broker.update(func() { s.broker.bindDelay = slowBinding })
	time.Sleep(after)
	stop()
	s.broker.update(func() { s.broker.bindDelay = 0 })
}

// apply begins an event. It needs the lock.
func (s *simulation) apply(e event) {
	s.history.addf(eventPrefix+"%v", e)
	s.checker.eventBegan(e)
	switch b := s.broker; e.kind {
	case outage:
		s.outage.extend(e.length)
	case throttling:
		s.throttling.extend(e.length)
	case keyOutage:
		s.troubles[e.key].outage.extend(e.length)
	case keyThrottling:
		s.troubles[e.key].throttling.extend(e.length)
	case keyHang:
		s.troubles[e.key].hang.extend(e.length)
	case pause:
		s.pauseQueue(e.length)
	case consumerRestart, interruptedStart: // they wait, so the caller runs them without the lock
	case kill:
		s.kill(s.processes[e.replica])
	case consumersCancel:
		for _, ch := range b.workChannels() {
			ch.takeBack()
		}
	case channelsClose:
		for _, ch := range b.workChannels() {
			ch.refusef(amqp.PreconditionFailed, "PRECONDITION_FAILED - delivery acknowledgement timed out")
		}
	case internalError:
		for _, ch := range b.workChannels() {
			ch.connection.fail(0)
		}
	case alarm:
		b.alarm.extend(e.length)
	case networkStall:
		b.stallPublishers(e.length)
	case clockAhead:
		b.clockAhead = e.length
	case clockBehind:
		b.clockAhead = -e.length
	case routesFlap:
		b.routesFlap.extend(e.length)
	case networkCut:
		b.cutConnections()
	case cutBeforeStore:
		b.cutBeforeStore = cutsPerEvent
	case cutAfterStore:
		b.cutAfterStore = cutsPerEvent
	case brokerRestart:
		b.restart(e.length)
	case writesHang:
		b.writesHang.extend(e.length)
	case nacks:
		b.nacking.extend(e.length)
	case failedQueueFull:
		b.failedQueueFull.extend(e.length)
	case failedQueueDelete:
		// The operator declares it again later, because passive consumers don't.
		if q := b.queues[failedQueue]; q != nil {
			delete(b.queues, failedQueue)
			b.after(e.length, func() { b.declareQueue(failedQueue, q.arguments) })
		}
	}
}

// pauseQueue sets the marks of a pause, as an operator does.
func (s *simulation) pauseQueue(length time.Duration) {
	names := entry.Of(s.ladder.String(), workQueue)
	marks := []string{string(names.Paused()), string(names.PauseHint())}
	for _, mark := range marks {
		s.broker.exchanges[mark] = &exchange{kind: amqp.ExchangeFanout, bindings: []binding{{destination: mark}}}
	}
	if !s.pause.active() {
		s.checker.pausedSince = time.Now()
	}
	s.pause.extend(length)
	s.broker.after(length, func() {
		if s.pause.active() {
			return // another pause lasts longer
		}
		s.history.addf(eventPrefix + "the pause ends")
		s.checker.pausedSince = time.Time{}
		for _, mark := range marks {
			delete(s.broker.exchanges, mark)
		}
	})
}

// finish makes the last checks and returns true, unless the consumers are still working.
func (s *simulation) finish() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch backlog := s.broker.backlog(); {
	case backlog == 0:
		s.checker.finished()
	case time.Since(s.checker.lastStart()) > stallLimit+s.maxDelay || time.Since(s.history.began) > runLimit:
		s.history.failf("the consumers do not finish the last %d messages", backlog)
	default:
		return false
	}
	return true
}

func (s *simulation) await(done <-chan struct{}, what string) {
	select {
	case <-done:
	case <-time.After(stallLimit):
		s.failf("timed out waiting for %s", what)
	}
}

// failf records a failure. It takes the lock.
func (s *simulation) failf(format string, args ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.history.failf(format, args...)
}
