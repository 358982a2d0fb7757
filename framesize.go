package ladder

import (
	"fmt"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/wire"
)

// All properties and headers of a message must fit into one AMQP frame. The broker and consumers
// add headers on the way, so this file estimates how large they will be.

// fitFrame checks that a message fits into the frames of a connection, with room for its retries.
func (out *outgoing) fitFrame(frameSize int) error {
	out.frameSize = frameSize
	if frameSize == 0 {
		return nil
	}
	maxReason := frameSize / 16
	maxReserve := frameSize / 4
	if out.isRepublished() {
		out.shortenReason(maxReason)
	}
	reserve := out.headerReserve()
	if reserve > maxReserve {
		reserve = 0 // the worst case is too large for such small frames; Route checks the actual size
	}
	return out.checkFrame(reserve)
}

func (out *outgoing) shortenReason(maxBytes int) {
	msg := &out.Publishing
	if reason, _ := msg.Headers[HeaderFailureReason].(string); len(reason) > maxBytes {
		msg.Headers[HeaderFailureReason] = wire.Truncate(reason, maxBytes)
		out.headerSize = wire.FrameSize(msg)
	}
}

// headerReserve returns how many bytes of the frame must stay free for the worst case.
func (out *outgoing) headerReserve() int {
	switch {
	case out.source == fromPublisher:
		return out.ladder.maxDeathSize() + maxRetryHeadersSize
	case out.source == fromConsumer && !out.target.isQueue():
		return out.ladder.maxDeathSize() // the message has the headers of a retry already
	default:
		return 0 // a reserve could keep the message from being stored, moved or replayed
	}
}

// checkFrame rejects a message if its headers, and those that are added on the way, do not fit into
// one frame. Brokers deliver such a message anyway, and amqp091-go then closes the consumer's
// connection. If only the timer key is in the way, checkFrame drops that header instead.
func (out *outgoing) checkFrame(added int) error {
	if len(out.original.keys) > 0 {
		added += table.Size(amqp.Table{"BCC": wire.Array(out.original.keys)})
	}
	if out.ZeroPriority {
		added++
	}
	excess := out.headerSize + added - out.frameSize
	switch {
	case out.frameSize == 0 || excess <= 0:
		return nil
	case excess <= out.timerKeySize():
		delete(out.Publishing.Headers, HeaderTimerKey)
		out.headerSize = wire.FrameSize(&out.Publishing)
		return nil
	}
	return fmt.Errorf("%w: its headers have %d bytes; with the headers added on the way they do not fit into a frame of %d",
		ErrInvalidMessage, out.headerSize, out.frameSize)
}

// timerKeySize returns the bytes that HeaderTimerKey takes in the frame.
func (out *outgoing) timerKeySize() int {
	key, ok := out.Publishing.Headers[HeaderTimerKey]
	if !ok {
		return 0
	}
	return table.Size(amqp.Table{HeaderTimerKey: key}) - table.Size(amqp.Table{})
}

// routeSize estimates the size of the headers that a message gets on a route with the given routing
// key.
func (out *outgoing) routeSize(hops int, key string) int {
	size := out.ladder.deathSize(hops, key)
	if out.target.userExchange != "" {
		// Each record of x-death has both routing keys, CC has the ladder's, and the entry queue's
		// name is in up to three headers.
		const overhead = 16
		size += (hops+1)*(len(out.target.name)+overhead) + len(key) + 3*len(out.target.userExchange)
	}
	return size
}

// deathSize estimates the size of x-death and similar headers after the given number of hops. A hop
// is one dead-lettering. Each hop adds a queue name, an exchange name and a routing key, though
// RabbitMQ 4.3 adds a little less. deathSize adds one hop for the [Ladder.EntryQueue]. After 28
// hops, x-death has 9.2 KB.
func (l *Ladder) deathSize(hops int, key string) int {
	const (
		fields = 105 // field names, reason, count, time
		other  = 250
	)
	size := 4*len(l.levels[0]) + other
	if l.hasEntryQueues() {
		hops++
		size += 3 * entry.MaxSuffix // the entry queue's name is in x-death, x-first-death-queue and x-last-death-queue
	}
	if hops == 0 {
		return 0
	}
	return size + hops*(fields+2*len(l.levels[0])+len(key))
}

// maxDeathSize returns an upper bound of deathSize for any message and its retries.
func (l *Ladder) maxDeathSize() int {
	const (
		fields = 200 // field names, reason, count, time
		other  = 2048
	)
	return l.config.Levels*(fields+2*len(l.levels[0])+maxShortString) + other
}

// maxReasonBytes keeps a failure's reason from making the headers too large.
const maxReasonBytes = 1 << 10

// maxRetryHeadersSize bounds the bytes of the headers that a consumer adds to a retry. The customer
// key shares the room of the destination and the queue. If all three are very long, a retry may not
// fit.
const maxRetryHeadersSize = maxReasonBytes + 2*maxShortString + 512

// maxStampSize bounds the bytes that Stamp adds, including the copy of Expiration in x-death.
const maxStampSize = 80

// bccOverhead bounds the bytes of a header BCC with one key, without that key.
const bccOverhead = 16
