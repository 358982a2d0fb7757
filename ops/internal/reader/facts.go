package reader

import (
	"hash/maphash"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/wire"
)

// messageFacts are what a classifier knows about a message.
type messageFacts struct {
	tag          uint64
	fingerprint  uint64
	priority     uint8
	zeroPriority bool // the message has the priority 0, and not just none
	redelivered  bool
	// lastEvent is when the message was stopped, last failed or was last dead-lettered, by the clock
	// of whoever wrote that header.
	lastEvent time.Time
	// arrived is the earliest time at which the message can have entered the queue.
	arrived     time.Time
	hasStopTime bool

	lateByOtherClock bool // set by the classifier
}

// factsOf describes a message. For onlyDue, see Reader.OnlyDueMessages.
func factsOf(raw *amqp.Delivery, onlyDue bool) messageFacts {
	m := messageFacts{
		tag:          raw.DeliveryTag,
		fingerprint:  fingerprint(raw),
		priority:     raw.Priority,
		zeroPriority: session.HasZeroPriority(raw),
		redelivered:  raw.Redelivered,
	}
	m.lastEvent, m.hasStopTime = wire.StopTime(raw.Headers)
	if !m.hasStopTime {
		m.lastEvent = lastFailureOrHop(raw.Headers)
	}
	m.arrived = m.lastEvent
	if due, ok := table.Integer(raw.Headers[ladder.HeaderNotBefore]); ok && onlyDue {
		m.arrived = time.UnixMilli(max(due, m.lastEvent.UnixMilli()))
	}
	return m
}

func lastFailureOrHop(headers amqp.Table) time.Time {
	ms, _ := table.Integer(headers[ladder.HeaderFailureLast])
	if at, ok := wire.LastHop(headers); ok {
		ms = max(ms, at.UnixMilli())
	}
	return time.UnixMilli(ms)
}

// An arrivalKey is the same for each delivery of a message, until the message fails again.
type arrivalKey struct {
	fingerprint uint64
	arrived     int64
}

func (m messageFacts) arrivalKey() arrivalKey {
	return arrivalKey{fingerprint: m.fingerprint, arrived: m.arrived.UnixMilli()}
}

var seed = maphash.MakeSeed()

// fingerprint hashes the parts of a message that stay the same when it is replayed and fails again.
func fingerprint(raw *amqp.Delivery) uint64 {
	return maphash.Comparable(seed, struct {
		id, correlation string
		body            uint64
	}{wire.PublishedID(raw), raw.CorrelationId, maphash.Bytes(seed, raw.Body)})
}
