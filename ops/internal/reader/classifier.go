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

// This file separates "old" messages, which were in the queue when reading began, from new
// arrivals. Reading only as many messages as the queue's initial length is not enough, because a
// new message with a higher priority overtakes old ones. Reading the queue twice would be simpler,
// but would count against delivery limits.
//
// The reader skips a message whose headers show that it arrived after reading began. The reader
// also skips a message that looks like one that was just republished. Both tests can be wrong,
// because clocks differ and messages can be identical.
//
// The initial length serves as a check. If the queue has fewer old messages than expected, the
// reader requeues skipped messages and reads them after all. If the reader may have mistaken a new
// arrival for an old message, it reads beyond the initial length.

type arrivalFilter struct {
	OnlyDueMessages bool // messages enter the queue only once they are due

	began         time.Time
	republished   map[uint64]bool // by fingerprint
	skipped       []skippedMessage
	requeued      map[uint64]int // outstanding redeliveries, by fingerprint; nil before requeueSkipped
	lastRequeueAt time.Time      // when a skipped message was last requeued or redelivered
	sawPriority   bool           // a counted message had a priority
	maxPriority   uint8          // among the counted messages
}

// A skippedMessage seems to be a new arrival.
type skippedMessage struct {
	tag, fingerprint uint64
	arrived          time.Time
	certain          bool // the message both arrived late and looks like a republished one
}

const (
	// Since RabbitMQ 4.3, quorum queues assume defaultPriority for a message without a priority.
	defaultPriority = 4
	// To allow for clock skew, an arrival time may be up to clockTolerance in the future.
	clockTolerance = 2 * time.Second
	// redeliveryTimeout is how long the reader waits for the next message that it has requeued.
	redeliveryTimeout = 2 * time.Second
)

// MarkRepublished records a republished message, so that the reader skips it if it comes back.
func (r *Reader) MarkRepublished(raw amqp.Delivery) {
	if r.republished == nil {
		r.republished = map[uint64]bool{}
	}
	r.republished[fingerprint(raw)] = true
}

// admit reports whether a message is old. Old messages are counted, and new arrivals are skipped.
func (r *Reader) admit(raw amqp.Delivery) bool {
	s := skippedMessage{tag: raw.DeliveryTag, arrived: r.earliestArrival(raw)}
	late := s.arrived.After(r.began) && time.Until(s.arrived) < clockTolerance
	// Beyond the initial length, a message can be old only if a higher priority has overtaken it.
	beyondLength := r.remaining <= 0 && raw.Priority >= r.maxPriority
	if late || beyondLength || r.republished != nil || r.requeued != nil {
		s.fingerprint = fingerprint(raw)
	}
	// A message that looks like a republished one has either come back or is an old duplicate.
	// Before RabbitMQ 4.3, a message without a priority comes back behind all old messages. So if
	// the reader is sure that it is still among the old messages, such a message is a duplicate.
	back := r.republished[s.fingerprint]
	mayBeDuplicate := back && raw.Priority == 0 && !r.countInDoubt()
	if mayBeDuplicate && version.Before(r.Session.Version(), 4, 3, 0) {
		back = false
	}
	switch {
	case r.requeued[s.fingerprint] > 0 && raw.Redelivered:
		r.requeued[s.fingerprint]--
		r.lastRequeueAt = time.Now()
	case late || back || beyondLength:
		s.certain = late && back
		r.skipped = append(r.skipped, s)
		r.Keep(raw)
		return false
	}
	if r.remaining > 0 {
		r.sawPriority = r.sawPriority || raw.Priority > 0
		r.maxPriority = max(r.maxPriority, raw.Priority, defaultPriority)
	}
	r.remaining--
	return true
}

// earliestArrival returns a lower bound for the time at which a message entered the queue. The
// message cannot have arrived before its last failure or its last dead-lettering. With
// OnlyDueMessages, it cannot have arrived before its due time either.
func (r *Reader) earliestArrival(raw amqp.Delivery) time.Time {
	ms, _ := table.Integer(raw.Headers[ladder.HeaderFailureLast])
	if due, ok := table.Integer(raw.Headers[ladder.HeaderNotBefore]); ok && r.OnlyDueMessages {
		ms = max(ms, due)
	}
	if at, ok := wire.LastHop(raw.Headers); ok {
		ms = max(ms, at.UnixMilli())
	}
	return time.UnixMilli(ms)
}

var seed = maphash.MakeSeed()

// fingerprint hashes the parts of a message that stay the same when it is replayed and fails again.
func fingerprint(raw amqp.Delivery) uint64 {
	return maphash.Comparable(seed, struct {
		id, correlation string
		body            uint64
	}{wire.PublishedID(&raw), raw.CorrelationId, maphash.Bytes(seed, raw.Body)})
}

// mayHaveMissed reports whether new arrivals may have been counted in place of old messages. At
// most Length messages can be missed that way, so the reader reads at most that many more.
func (r *Reader) mayHaveMissed() bool {
	return r.sawPriority && r.Limit == 0 && -r.remaining < r.Length
}

// countInDoubt reports whether r.remaining may differ from the number of messages left to fetch.
func (r *Reader) countInDoubt() bool { return len(r.skipped) > 0 || r.remaining <= 0 }

// requeueSkipped requeues up to r.remaining skipped messages, the oldest first, to read them again.
// Call it if the queue has fewer old messages than expected. Later calls do nothing.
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
		tags[s.tag] = true
		r.lastRequeueAt = time.Now()
	}
	r.unacked = slices.DeleteFunc(r.unacked, func(m unackedMessage) bool { return tags[m.tag] })
	return nil
}

// awaitsRedelivery reports whether messages from requeueSkipped can still arrive.
func (r *Reader) awaitsRedelivery() bool {
	for _, n := range r.requeued {
		if n > 0 {
			return time.Since(r.lastRequeueAt) < redeliveryTimeout
		}
	}
	return false
}
