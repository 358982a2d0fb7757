package reader

import (
	"hash/maphash"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/wire"
)

// A candidate has the facts about a message from which a classifier decides.
type candidate struct {
	tag         uint64
	fingerprint uint64
	priority    uint8
	redelivered bool
	// arrived is the earliest time at which the message can have entered the queue, by the clock of
	// whoever wrote its headers.
	arrived         time.Time
	hasCheckedClock bool // that clock was compared with the broker's
}

// newCandidate describes a message. For onlyDue, see Reader.OnlyDueMessages.
func newCandidate(raw *amqp.Delivery, onlyDue bool) candidate {
	arrived, isStopped := wire.StopTime(raw.Headers)
	if !isStopped {
		arrived = earliestArrival(raw.Headers, onlyDue)
	}
	return candidate{
		tag:             raw.DeliveryTag,
		fingerprint:     fingerprint(raw),
		priority:        raw.Priority,
		redelivered:     raw.Redelivered,
		arrived:         arrived,
		hasCheckedClock: isStopped,
	}
}

// An identity is the same for each delivery of a message, but changes if the message fails again.
type identity struct {
	fingerprint uint64
	arrived     int64
}

func (m candidate) identity() identity {
	return identity{fingerprint: m.fingerprint, arrived: m.arrived.UnixMilli()}
}

// earliestArrival returns the time of a message's last failure or dead-lettering. With onlyDue, it
// returns the due time if that is later.
func earliestArrival(headers amqp.Table, onlyDue bool) time.Time {
	ms, _ := table.Integer(headers[ladder.HeaderFailureLast])
	if due, ok := table.Integer(headers[ladder.HeaderNotBefore]); ok && onlyDue {
		ms = max(ms, due)
	}
	if at, ok := wire.LastHop(headers); ok {
		ms = max(ms, at.UnixMilli())
	}
	return time.UnixMilli(ms)
}

var seed = maphash.MakeSeed()

// fingerprint hashes the parts of a message that stay the same when it is replayed and fails again.
func fingerprint(raw *amqp.Delivery) uint64 {
	return maphash.Comparable(seed, struct {
		id, correlation string
		body            uint64
	}{wire.PublishedID(raw), raw.CorrelationId, maphash.Bytes(seed, raw.Body)})
}
