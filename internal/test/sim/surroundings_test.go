package sim_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

// This file draws how the programs around the library behave, and the broker's rarer faults.

// surroundings are the habits of the programs that use the library. The zero value is the usual one.
type surroundings struct {
	neighbour       bool          // another consumer keeps each Connection open
	deafHandlers    bool          // handlers ignore the cancellation of their context
	shutdownTimeout time.Duration // 0 means the default
	publishDeadline time.Duration // 0 means none
	messagesPerID   int           // 0 lets the publisher choose each MessageId
}

const (
	interruptedStart eventKind = "a further consumer runs"
	consumersCancel  eventKind = "the broker cancels the consumers"
	channelsClose    eventKind = "the broker closes the consuming channels"
	internalError    eventKind = "the broker closes the consuming connections"
	alarm            eventKind = "an alarm blocks publishers"
	routesFlap       eventKind = "routes come and go"
)

// slowBinding is how long the broker takes for a binding during an interruptedStart.
const slowBinding = 300 * time.Millisecond

var (
	// takeBackEvents return the messages of running handlers to their queue.
	takeBackEvents = []eventKind{consumersCancel, channelsClose, internalError}
	rareFaults     = slices.Concat(takeBackEvents, []eventKind{alarm, routesFlap})
)

// addSurroundings has a source of its own, so that it does not change what a seed draws before it.
func (s *scenario) addSurroundings(seed int) {
	r := rand.New(rand.NewPCG(uint64(seed), 1))
	s.surroundings = surroundings{
		neighbour:       oneIn(r, 2),
		deafHandlers:    oneIn(r, 4),
		shutdownTimeout: pick(r, 0, 0, 0, 0, 300*time.Millisecond, 3*time.Second),
		publishDeadline: pick(r, 0, 0, 0, 0, 100*time.Millisecond, 2*time.Second, 12*time.Second),
		messagesPerID:   pick(r, 0, 0, 2, messageCount),
	}
	if oneIn(r, 4) {
		s.insertEvent(r, event{kind: interruptedStart, length: upTo(r, 6*slowBinding)})
	}
	if s.shutdownTimeout > 0 && oneIn(r, 2) { // the last stop finds no handler running
		s.insertEvent(r, event{kind: consumerRestart, replica: r.IntN(s.replicas)})
	}
	if !s.has(brokerEvents...) {
		return
	}
	for range pick(r, 0, 0, 1, 3) {
		e := event{kind: pick(r, rareFaults...)}
		if !slices.Contains(takeBackEvents, e.kind) {
			e.length = pick(r, 3*time.Second, 12*time.Second, longestEvent)
		}
		s.insertEvent(r, e)
	}
	if s.messagesPerID > 0 && oneIn(r, 4) { // most messages are published at the beginning
		s.events = slices.Insert(s.events, 0, event{kind: routesFlap, length: 12 * time.Second})
	}
}

// insertEvent gives an event a random place and gap.
func (s *scenario) insertEvent(r *rand.Rand, e event) {
	e.gap = upTo(r, pick(r, 0, time.Second, maxEventGap))
	s.events = slices.Insert(s.events, r.IntN(len(s.events)+1), e)
}

// messageID returns the MessageId of a message, or "" for a generated one.
func (s *scenario) messageID(name string) string {
	if s.messagesPerID == 0 {
		return ""
	}
	return fmt.Sprint("order-", s.indexOf(name)/s.messagesPerID)
}

func (s surroundings) describe() string {
	return fmt.Sprintf("neighbour %t, deaf handlers %t, shutdown timeout %v, publish deadline %v, %d messages for each ID",
		s.neighbour, s.deafHandlers, s.shutdownTimeout, s.publishDeadline, s.messagesPerID)
}
