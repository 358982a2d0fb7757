package sim_test

import (
	"math/rand/v2"
	"time"

	"github.com/rabbitladder/ladder"
)

// This file draws brokers that hold messages, and the faults that concern held messages.

// The length of a clock's event is the clock's error, which lasts until the next such event.
const (
	networkStall eventKind = "the publisher's network stalls"
	clockAhead   eventKind = "the publisher's clock is ahead"
	clockBehind  eventKind = "the publisher's clock is behind"
)

var holdingFaults = []eventKind{networkStall, clockAhead, clockBehind}

// addHolding upgrades most brokers whose publisher sends delays for long enough to use holding
// queues. It has a source of its own, so that it does not change what a seed draws before it.
func (s *scenario) addHolding(seed int) {
	r := rand.New(rand.NewPCG(uint64(seed), 5))
	canHold := s.ladderType == ladder.Quorum && s.maxDelay > 0 && s.publishingTime() > 0
	if !canHold || oneIn(r, 4) {
		return
	}
	s.version = holdingVersion
	if !s.has(brokerEvents...) {
		return
	}
	for range pick(r, 1, 2, 3) {
		e := event{kind: pick(r, networkStall, networkStall, alarm, clockAhead, clockBehind)}
		e.length = pick(r, 300*time.Millisecond, 3*time.Second, 16*time.Second, time.Minute)
		s.insertEvent(r, e)
	}
}
