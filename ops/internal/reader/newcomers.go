package reader

import (
	"hash/maphash"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/internal/wire"
)

// This file tells the messages that were in a queue at the beginning from newcomers. Counting is not
// enough, because a newcomer overtakes messages of a lower priority.
//
// A message is set aside if its headers say that it arrived later, or if it looks like one that the
// reader has sent away. Clocks differ and messages can have twins, so the count checks that in both
// directions. If the queue ends too early, the reader recalls messages that it has set aside. If a
// newcomer may have been counted, it reads on.

// newcomers is a reader's state towards messages that arrive while it reads.
type newcomers struct {
	Due bool // the queue gets only messages that are due, unlike a level

	began       time.Time
	sent        map[uint64]bool // by identity
	aside       []suspect
	recalled    map[uint64]int // by identity; nil before the recall
	lastRecall  time.Time      // when a recalled message was last put back or read
	prioritized bool           // a counted message had a priority
	highest     uint8          // the highest priority that was counted
}

// A suspect is a message that was set aside.
type suspect struct {
	tag, identity uint64
	arrived       time.Time
	certain       bool // both signs agree
}

const (
	// defaultPriority is how quorum queues rank a message without a priority, from RabbitMQ 4.3.
	defaultPriority = 4
	// clockTolerance is how far in the future a time can be and still tell about an arrival.
	clockTolerance = 2 * time.Second
	// recallTime is how long the reader waits for the next recalled message.
	recallTime = 2 * time.Second
)

// Sent notes that a message was republished, so that the reader does not take it again.
func (r *Reader) Sent(raw amqp.Delivery) {
	if r.sent == nil {
		r.sent = map[uint64]bool{}
	}
	r.sent[identity(raw)] = true
}

// admit counts a message and returns true, or sets it aside.
func (r *Reader) admit(raw amqp.Delivery) bool {
	s := suspect{tag: raw.DeliveryTag, arrived: r.arrival(raw)}
	late := s.arrived.After(r.began) && time.Until(s.arrived) < clockTolerance
	// Beyond the count, only a message that another has overtaken can be from the beginning.
	surplus := r.left <= 0 && raw.Priority >= r.highest
	if late || surplus || r.sent != nil || r.recalled != nil {
		s.identity = identity(raw)
	}
	// A message that looks like one already sent has either come back or is a second copy. One that
	// came back is at the end of the queue, unless a priority has moved it ahead. Before RabbitMQ 4.3,
	// a message without a priority is therefore taken as a copy, unless the count is in doubt.
	back := r.sent[s.identity] && (raw.Priority > 0 || r.searching() || !version.Before(r.Session.Version(), 4, 3, 0))
	switch {
	case r.recalled[s.identity] > 0 && raw.Redelivered:
		r.recalled[s.identity]--
		r.lastRecall = time.Now()
	case late || back || surplus:
		s.certain = late && back
		r.aside = append(r.aside, s)
		r.Keep(raw)
		return false
	}
	if r.left > 0 {
		r.prioritized, r.highest = r.prioritized || raw.Priority > 0, max(r.highest, raw.Priority, defaultPriority)
	}
	r.left--
	return true
}

// arrival returns the earliest time at which a message can have entered the queue. That is the
// latest of the times in its headers: its last failure, its last hop and, if Due is set, its due
// time.
func (r *Reader) arrival(raw amqp.Delivery) time.Time {
	ms, _ := table.Integer(raw.Headers[ladder.HeaderFailureLast])
	if due, ok := table.Integer(raw.Headers[ladder.HeaderNotBefore]); ok && r.Due {
		ms = max(ms, due)
	}
	if at, ok := wire.LastHop(raw.Headers); ok {
		ms = max(ms, at.UnixMilli())
	}
	return time.UnixMilli(ms)
}

var seed = maphash.MakeSeed()

// identity returns a hash of the parts of a message that a round through its consumer leaves alone.
func identity(raw amqp.Delivery) uint64 {
	return maphash.Comparable(seed, struct {
		id, correlation string
		body            uint64
	}{wire.PublishedID(&raw), raw.CorrelationId, maphash.Bytes(seed, raw.Body)})
}

// mayHaveMissed reports whether unrecognized newcomers can have used up the count. Each of them
// stands for one missed message, which bounds the search.
func (r *Reader) mayHaveMissed() bool {
	return r.prioritized && r.Most == 0 && -r.left < r.Length
}

// searching reports whether the count does not say how many messages must still be read.
func (r *Reader) searching() bool { return len(r.aside) > 0 || r.left <= 0 }

// recall puts back as many suspects as are missing at the end of the queue, the oldest first. It
// does so once.
func (r *Reader) recall() error {
	if r.recalled != nil || len(r.aside) == 0 {
		return nil
	}
	doubtful := slices.DeleteFunc(slices.Clone(r.aside), func(s suspect) bool { return s.certain })
	slices.SortStableFunc(doubtful, func(a, b suspect) int { return a.arrived.Compare(b.arrived) })
	r.recalled = map[uint64]int{}
	tags := map[uint64]bool{}
	for _, s := range doubtful[:min(len(doubtful), r.left)] {
		if err := r.Session.Channel.Nack(s.tag, false, true); err != nil {
			return err
		}
		r.recalled[s.identity]++
		tags[s.tag], r.lastRecall = true, time.Now()
	}
	r.kept = slices.DeleteFunc(r.kept, func(m keptMessage) bool { return tags[m.tag] })
	return nil
}

// awaitsRecalled reports whether recalled messages can still be on their way.
func (r *Reader) awaitsRecalled() bool {
	for _, n := range r.recalled {
		if n > 0 {
			return time.Since(r.lastRecall) < recallTime
		}
	}
	return false
}
