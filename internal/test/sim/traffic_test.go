package sim_test

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/rabbitladder/ladder"
)

// This file draws long scenarios with steady traffic. Their broker has no faults.

const (
	longLevels = 12 // enough for the longest delay with its slack, and for the longest deferral
	longOutage = 30 * time.Minute
)

func newSteadyScenario(seed int) *scenario {
	r := rand.New(rand.NewPCG(uint64(seed), 3))
	s := &scenario{
		version:       pick(r, oldVersion, newVersion),
		confirmDelay:  promptly,
		ladderType:    ladder.Quorum,
		queueType:     pick(r, ladder.Quorum, ladder.Quorum, ladder.Classic),
		levels:        longLevels,
		replicas:      pick(r, 1, 3),
		batchSize:     1,
		timeoutResult: resultError,
	}
	addTraffic := pick(r, s.addLongDelays, s.addOverload, s.addDeadKeys)
	addTraffic(r)
	if oneIn(r, 2) {
		s.addVariants(r)
	}
	if oneIn(r, 3) {
		s.addMux(r)
	}
	s.addLimits(seed)
	return s
}

// addLongDelays gives idle consumers messages whose slack can be much longer than MaxAge.
func (s *scenario) addLongDelays(r *rand.Rand) {
	s.concurrency = pick(r, 3, 10)
	s.handlerTime = 20 * time.Millisecond
	s.failingHandlers = oneIn(r, 3)
	s.publishGap = 5 * time.Second
	s.maxDelay = 20 * time.Minute
	s.maxAge = pick(r, 15*time.Second, time.Minute)
	s.slack = pick(r, 0, 0.125, 0.25)
	if s.slack == 0 || oneIn(r, 3) {
		s.withSlack = pick(r, 2*time.Minute, 5*time.Minute)
	}
	s.addCustomers(pick(r, 0, 4))
	s.addMessagesInTurn(r, messageCount, s.keys)
}

// addOverload sends half as much again as the handlers can do, unless variants make them faster.
func (s *scenario) addOverload(r *rand.Rand) {
	s.concurrency = pick(r, 2, 3)
	s.prefetch = pick(r, 1, 2) * s.concurrency
	s.handlerTime = 8 * time.Second
	s.failingHandlers = oneIn(r, 3)
	s.publishGap = s.handlerTime / time.Duration(s.replicas*s.concurrency) * 2 / 3
	s.maxDelay = pick(r, 0, 2*time.Minute)
	s.maxAge = pick(r, 0, 0, 2*time.Minute)
	s.slack = pick(r, 0, 0.25)
	s.addCustomers(pick(r, 1, 3, 12))
	s.addMessagesInTurn(r, 200, s.keys)
	s.addRestarts(r)
}

// addDeadKeys takes a few of twenty customers down, while all traffic is 40 or 60 % of ten calls a
// minute. That is usually the RateLimit.
func (s *scenario) addDeadKeys(r *rand.Rand) {
	s.concurrency = pick(r, 3, 10)
	s.handlerTime = pick(r, 20*time.Millisecond, time.Second)
	s.rateInterval = pick(r, 0, 6*time.Second, 6*time.Second, 6*time.Second)
	s.publishGap = pick(r, 10*time.Second, 15*time.Second)
	s.maxAge = pick(r, 0, 0, 20*time.Minute)
	s.slack = pick(r, 0, 0.25)
	s.addCustomers(20)
	dead := s.keys[:2]
	if s.replicas == 1 { // with several, the early probes of further keys exceed settlingTime
		dead = s.keys[:pick(r, 2, 3, 4)]
	}
	for _, key := range dead {
		s.events = append(s.events, event{kind: keyOutage, key: key, length: longOutage})
	}
	// A key can only probe as often as its deferred messages return, so it needs many of them.
	s.backlog = 25 * len(dead)
	s.addMessagesInTurn(r, s.backlog, dead)
	s.addMessagesInTurn(r, int(longOutage/s.publishGap), s.keys)
	s.addRestarts(r)
}

func (s *scenario) addCustomers(count int) {
	for i := range count {
		s.keys = append(s.keys, fmt.Sprint("customer-", i))
	}
}

// addMessagesInTurn lets keys take turns, so that each has its share at all times.
func (s *scenario) addMessagesInTurn(r *rand.Rand, count int, keys []string) {
	turns := r.Perm(len(keys))
	for i := range count {
		s.addMessage(r)
		if len(keys) > 0 {
			s.messages[len(s.messages)-1].key = keys[turns[i%len(keys)]]
		}
	}
}

// addRestarts restarts each replica once, in a third of the scenarios.
func (s *scenario) addRestarts(r *rand.Rand) {
	if !oneIn(r, 3) {
		return
	}
	for i := range s.replicas {
		gap := upTo(r, 6*time.Minute/time.Duration(s.replicas))
		s.events = append(s.events, event{kind: consumerRestart, gap: gap, replica: i})
	}
}
