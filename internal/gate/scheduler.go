package gate

import (
	"slices"
	"time"
)

const (
	// Deferring is no faster than a key that handles one message per fastKeyInterval.
	fastKeyInterval = time.Millisecond
	// recheckInterval is how often a Scheduler that is over capacity looks for a stalled key.
	recheckInterval = 20 * time.Millisecond
)

// A Scheduler keeps the messages that a subscription has received, by key. It decides which starts
// next, and which is deferred so that the broker can deliver others. T is the type of a message.
// A Scheduler is not safe for concurrent use. Dropping it leaves nothing behind in the gate.
type Scheduler[T any] struct {
	gate     *Gate
	capacity int
	queues   []*keyQueue[T] // none is empty
	length   int
}

type keyQueue[T any] struct {
	key      *keyState // keeps the key's speed known while the keyTable has forgotten the key
	messages []waiting[T]
}

type waiting[T any] struct {
	message              T
	since, deferredUntil time.Time
}

// NewScheduler returns a scheduler that lets about capacity messages wait for their keys.
func NewScheduler[T any](g *Gate, capacity int) *Scheduler[T] {
	return &Scheduler[T]{gate: g, capacity: capacity}
}

// Add adds a message. deferredUntil is zero unless the message returns from a deferral.
func (s *Scheduler[T]) Add(key string, deferredUntil time.Time, message T) {
	i := slices.IndexFunc(s.queues, func(q *keyQueue[T]) bool { return q.key.name == key })
	if i < 0 {
		i, s.queues = len(s.queues), append(s.queues, &keyQueue[T]{key: &keyState{name: key}})
	}
	s.queues[i].messages = append(s.queues[i].messages, waiting[T]{message, time.Now(), deferredUntil})
	s.length++
}

// Len returns the number of messages.
func (s *Scheduler[T]) Len() int { return s.length }

// TakeAll removes and returns all messages.
func (s *Scheduler[T]) TakeAll() (messages []T) {
	for _, q := range s.queues {
		for _, w := range q.messages {
			messages = append(messages, w.message)
		}
	}
	s.queues, s.length = nil, 0
	return messages
}

// A Step is what the caller of [Scheduler.Next] must do.
type Step[T any] struct {
	// If Permit.Deferral is positive, Message has left the scheduler and must be deferred.
	Message T
	Permit  Permit
	// If CanStart is true, the caller must take a permit from the gate, and call Start.
	CanStart bool
	// Otherwise, nothing changes until Wait has passed, Changed is closed or a message is added.
	Wait    time.Duration
	Changed <-chan struct{}
}

// Next returns the next step. Call it only while a handler is free. A message that cannot start is
// deferred if its key is held, if it has waited for maxWait, or if too many messages are waiting.
// If maxWait is 0, all messages are deferred.
func (s *Scheduler[T]) Next(maxWait time.Duration) Step[T] {
	if s.length == 0 {
		return Step[T]{Wait: UnknownWait}
	}
	g := s.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	s.lookUpKeys()
	if maxWait > 0 && s.nextToStart(now) != nil {
		return Step[T]{CanStart: true}
	}
	q, i, wait := s.nextToDefer(now, maxWait)
	if limited := g.deferrals.waitTime(now); limited > 0 {
		wait, g.delayedUntil = limited, now
	}
	if wait > 0 {
		return Step[T]{Wait: wait, Changed: g.changedChannel()}
	}
	q.key.mayYield = true
	permit := Permit{deferral: g.chooseDeferral(q.key, now)}
	return Step[T]{Message: s.remove(q, i, now), Permit: permit}
}

// Start removes the message that starts next, and ties a granted permit to its key. Release the
// returned permit when the handler ends. If the key was held while the caller waited for the
// permit, Start returns the zero Permit, and the caller must refund its own.
func (s *Scheduler[T]) Start(permit Permit) (message T, _ Permit) {
	g := s.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	s.lookUpKeys()
	q := s.nextToStart(now)
	if q == nil || !permit.Granted() {
		return message, Permit{}
	}
	q.key.running++
	if q.key.running == 1 {
		q.key.progressAt = now
	}
	return s.remove(q, 0, now), g.grant(q.key)
}

// lookUpKeys gives each queue the gate's state of its key, if the gate has one.
func (s *Scheduler[T]) lookUpKeys() {
	for _, q := range s.queues {
		if current := s.gate.keys.byName[q.key.name]; current != nil {
			q.key = current
		}
	}
}

// nextToStart returns the queue whose key has the fewest handlers and may start another, or nil.
func (s *Scheduler[T]) nextToStart(now time.Time) (next *keyQueue[T]) {
	keys := &s.gate.keys
	for _, q := range s.queues {
		if q.key.breaker.tripped() && s.gate.deferrals.waitTime(now) > 0 {
			continue // a failed probe is deferred, so the probes of very many keys need the limit too
		}
		if keys.mayStart(q.key, now) && (next == nil || q.key.running < next.key.running ||
			q.key.running == next.key.running && q.key.progressAt.Before(next.key.progressAt)) {
			next = q
		}
	}
	return next
}

// nextToDefer returns a queue and the index of a message in it, or else a positive time to wait.
func (s *Scheduler[T]) nextToDefer(now time.Time, maxWait time.Duration) (_ *keyQueue[T], index int, wait time.Duration) {
	longest, wait := s.queues[0], maxWait
	for _, q := range s.queues {
		wait = min(wait, maxWait-now.Sub(q.messages[0].since))
		// During a probe, the key's other messages may wait here, because the hold could be over.
		if wait <= 0 || q.key.breaker.nextProbeAt.After(now) {
			return q, 0, 0
		}
		if len(q.messages) > len(longest.messages) {
			longest = q
		}
	}
	switch {
	case s.length <= s.capacity:
		return nil, 0, wait
	case s.mayExceedCapacity(longest, now):
		return nil, 0, min(wait, recheckInterval)
	}
	return longest, len(longest.messages) - 1, 0
}

// mayExceedCapacity reports whether deferring the last message of q would do more harm than good.
// That is so if the key is very fast, or if the message has returned and can start on time. The
// ladder returns the messages of a whole unit together, and the key would idle without them.
func (s *Scheduler[T]) mayExceedCapacity(q *keyQueue[T], now time.Time) bool {
	callTime, known := q.key.expectedCallTime(now)
	if !known {
		return false
	}
	interval := callTime / time.Duration(q.key.running)
	start := now.Add(time.Duration(len(q.messages)) * interval)
	onTimeUntil := q.messages[len(q.messages)-1].deferredUntil.Add(s.gate.config.Unit + time.Second/2)
	return interval <= fastKeyInterval || start.Before(onTimeUntil)
}

// remove removes the first or last message of q, and stores the changes to its key in the gate.
func (s *Scheduler[T]) remove(q *keyQueue[T], i int, now time.Time) T {
	s.gate.keys.byName[q.key.name] = q.key
	s.gate.keys.refresh(q.key, now)
	message := q.messages[i].message
	q.messages[i] = waiting[T]{}
	s.length--
	if i == 0 {
		q.messages = q.messages[1:]
	} else {
		q.messages = q.messages[:i]
	}
	if len(q.messages) == 0 {
		s.queues = slices.DeleteFunc(s.queues, func(other *keyQueue[T]) bool { return other == q })
	}
	return message
}
