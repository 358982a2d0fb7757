package sim_test

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/middleware"
)

// This file draws two habits of handlers, follow-ups and postponements in an outage, and checks the
// follow-ups. checkSpared checks the postponements.

// habits are what the handlers do besides their work. The zero value has none.
type habits struct {
	followUps  bool // a new message is a handler's copy of an earlier one, if there is such a copy
	quietHours bool // during an outage, some messages are postponed without a call of the dependency
}

// addHabits has a source of its own, so that it does not change what a seed draws before it.
func (s *scenario) addHabits(seed int) {
	r := rand.New(rand.NewPCG(uint64(seed), 6))
	publishesLater := s.publishingTime() > s.publishGap
	s.followUps = oneIn(r, 2) && publishesLater && s.messagesPerID == 0
	s.quietHours = oneIn(r, 2) && s.has(outage, keyOutage)
	for i := range s.messages {
		s.messages[i].isAsleep = s.quietHours && oneIn(r, 4)
	}
}

func (h habits) describe() string {
	return fmt.Sprintf("follow-ups %t, quiet hours %t", h.followUps, h.quietHours)
}

// quietHoursDelay is how long a handler postpones a message that is asleep.
const quietHoursDelay = 10 * time.Second

// followUpState has the handlers' copies, and the idempotency keys that Deduplicate has used.
type followUpState struct {
	copies []amqp.Publishing // one for each message that has reached a handler, until it is sent
	keyOf  map[string]string // by message
	nameOf map[string]string // by idempotency key
}

// contentOf returns the content of a new message. It needs the lock.
func (s *simulation) contentOf(m plannedMessage) amqp.Publishing {
	copies := s.followUpState.copies
	if len(copies) == 0 {
		return amqp.Publishing{MessageId: s.messageID(m.name), Body: []byte(m.name)}
	}
	copied := copies[0]
	s.followUpState.copies = copies[1:]
	s.history.addf("%s is a follow-up of %s", m.name, copied.Body)
	return amqp.Publishing{MessageId: copied.MessageId, Headers: copied.Headers, Body: []byte(m.name)}
}

// passOn keeps a handler's copy of a message for the publisher. It checks that all deliveries of a
// message have one idempotency key, which no other message has. It needs the lock.
func (s *simulation) passOn(ctx context.Context, d *ladder.Delivery) {
	state, name := &s.followUpState, string(d.Body)
	key := idempotencyKey(ctx, d)
	if state.keyOf[name] == "" {
		state.keyOf[name] = key
		state.copies = append(state.copies, d.Publishing())
	}
	if state.nameOf[key] == "" {
		state.nameOf[key] = name
	}
	if state.keyOf[name] != key {
		s.history.failf("%s has changed its idempotency key, and would be handled twice", name)
	}
	if state.nameOf[key] != name {
		s.checker.lostOrEarlyf("%s would be skipped as a duplicate of %s", name, state.nameOf[key])
	}
}

func idempotencyKey(ctx context.Context, d *ladder.Delivery) string {
	var claimer keyRecorder
	_ = middleware.Deduplicate(&claimer, slog.New(slog.DiscardHandler))(nil)(ctx, d)
	return claimer.key
}

// A keyRecorder is a Claimer for which each key is completed.
type keyRecorder struct {
	middleware.Claimer
	key string
}

func (r *keyRecorder) Claim(_ context.Context, key, _ string) (bool, error) {
	r.key = key
	return false, nil
}
