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

// arrivalFilter is a reader's state towards messages that arrive while it reads.
type arrivalFilter struct {
	Due bool // the queue gets only messages that are due, unlike a level

	began         time.Time
	republished   map[uint64]bool // by identity
	skipped       []skippedMessage
	requeued      map[uint64]int // by identity; nil before the recall
	lastRequeueAt time.Time      // when a recalled message was last put back or read
	sawPriority   bool           // a counted message had a priority
	maxPriority   uint8          // the highest priority that was counted
}

// A skippedMessage is a message that was set aside.
type skippedMessage struct {
	tag, fingerprint uint64
	arrived          time.Time
	certain          bool // both signs agree
}

const (
	// defaultPriority is how quorum queues rank a message without a priority, from RabbitMQ 4.3.
	defaultPriority = 4
	// clockTolerance is how far in the future a time can be and still tell about an arrival.
	clockTolerance = 2 * time.Second
	// redeliveryTimeout is how long the reader waits for the next recalled message.
	redeliveryTimeout = 2 * time.Second
)

// Sent notes that a message was republished, so that the reader does not take it again.
func (r *Reader) Sent(raw amqp.Delivery) {
	if r.republished == nil {
		r.republished = map[uint64]bool{}
	}
	r.republished[fingerprint(raw)] = true
}

// admit counts a message and returns true, or sets it aside.
func (r *Reader) admit(raw amqp.Delivery) bool {
	s := skippedMessage{tag: raw.DeliveryTag, arrived: r.earliestArrival(raw)}
	late := s.arrived.After(r.began) && time.Until(s.arrived) < clockTolerance
	// Beyond the count, only a message that another has overtaken can be from the beginning.
	surplus := r.remaining <= 0 && raw.Priority >= r.maxPriority
	if late || surplus || r.republished != nil || r.requeued != nil {
		s.fingerprint = fingerprint(raw)
	}
	// A message that looks like one already sent has either come back or is a second copy. One that
	// came back is at the end of the queue, unless a priority has moved it ahead. Before RabbitMQ 4.3,
	// a message without a priority is therefore taken as a copy, unless the count is in doubt.
	back := r.republished[s.fingerprint] && (raw.Priority > 0 || r.countInDoubt() || !version.Before(r.Session.Version(), 4, 3, 0))
	switch {
	case r.requeued[s.fingerprint] > 0 && raw.Redelivered:
		r.requeued[s.fingerprint]--
		r.lastRequeueAt = time.Now()
	case late || back || surplus:
		s.certain = late && back
		r.skipped = append(r.skipped, s)
		r.Keep(raw)
		return false
	}
	if r.remaining > 0 {
		r.sawPriority, r.maxPriority = r.sawPriority || raw.Priority > 0, max(r.maxPriority, raw.Priority, defaultPriority)
	}
	r.remaining--
	return true
}

// earliestArrival returns the earliest time at which a message can have entered the queue. That is the
// latest of the times in its headers: its last failure, its last hop and, if Due is set, its due
// time.
func (r *Reader) earliestArrival(raw amqp.Delivery) time.Time {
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

// fingerprint returns a hash of the parts of a message that a round through its consumer leaves alone.
func fingerprint(raw amqp.Delivery) uint64 {
	return maphash.Comparable(seed, struct {
		id, correlation string
		body            uint64
	}{wire.PublishedID(&raw), raw.CorrelationId, maphash.Bytes(seed, raw.Body)})
}

// mayHaveMissed reports whether unrecognized newcomers can have used up the count. Each of them
// stands for one missed message, which bounds the search.
func (r *Reader) mayHaveMissed() bool {
	return r.sawPriority && r.Most == 0 && -r.remaining < r.Length
}

// countInDoubt reports whether the count does not say how many messages must still be read.
func (r *Reader) countInDoubt() bool { return len(r.skipped) > 0 || r.remaining <= 0 }

// requeueSkipped puts back as many suspects as are missing at the end of the queue, the oldest first. It
// does so once.
func (r *Reader) requeueSkipped() error {
	if r.requeued != nil || len(r.skipped) == 0 {
		return nil
	}
	doubtful := slices.DeleteFunc(slices.Clone(r.skipped), func(s skippedMessage) bool { return s.certain })
	slices.SortStableFunc(doubtful, func(a, b skippedMessage) int { return a.arrived.Compare(b.arrived) })
	r.requeued = map[uint64]int{}
	tags := map[uint64]bool{}
	for _, s := range doubtful[:min(len(doubtful), r.remaining)] {
		if err := r.Session.Channel.Nack(s.tag, false, true); err != nil {
			return err
		}
		r.requeued[s.fingerprint]++
		tags[s.tag], r.lastRequeueAt = true, time.Now()
	}
	r.unacked = slices.DeleteFunc(r.unacked, func(m unackedMessage) bool { return tags[m.tag] })
	return nil
}

// awaitsRedelivery reports whether recalled messages can still be on their way.
func (r *Reader) awaitsRedelivery() bool {
	for _, n := range r.requeued {
		if n > 0 {
			return time.Since(r.lastRequeueAt) < redeliveryTimeout
		}
	}
	return false
}
