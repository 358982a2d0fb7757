package sim_test

import (
	"strconv"
	"time"

	"github.com/rabbitladder/ladder/internal/test/protocol"
)

// This file imitates how a quorum queue of RabbitMQ 4.4.2 treats messages with an expiration.

// holdingLines are the lines in which messages wait for their expiry. Only the first message of a
// line can leave.
type holdingLines struct {
	count int           // of all messages in the queue
	due   []heldMessage // have waited for their delivery time
	plain []heldMessage // had no delivery time, or one that had passed on their arrival
}

type heldMessage struct {
	message
	expiry time.Time
}

// hold keeps a message until its delivery time, and then until it has expired and is first in line.
func (b *broker) hold(m *queued) {
	q := m.queue
	milliseconds, _ := strconv.Atoi(m.header.expiration)
	held := heldMessage{m.message, time.Now().Add(time.Duration(milliseconds) * time.Millisecond)}
	q.holding.count++
	instant, _ := m.header.headers["x-opt-delivery-time"].(int64)
	if wait := time.Until(time.UnixMilli(instant)) + b.clockAhead; wait > 0 {
		b.after(wait, func() { b.joinLine(q, &q.holding.due, held) })
	} else {
		b.joinLine(q, &q.holding.plain, held)
	}
}

func (b *broker) joinLine(q *queue, line *[]heldMessage, m heldMessage) {
	*line = append(*line, m)
	b.after(time.Until(m.expiry), func() {
		for len(*line) > 0 && !time.Now().Before((*line)[0].expiry) {
			first := (*line)[0].message
			*line = (*line)[1:]
			q.holding.count--
			if !first.isEcho() {
				b.checker.leftHolding(first)
			}
			b.deadLetter(q, first)
		}
	})
}

// isEcho reports whether a publisher has sent the message to test the holding queues.
func (m message) isEcho() bool { return !m.header.hasBody() }

// returnEcho delivers an echo to the publisher that waits for it, if any.
func (q *queue) returnEcho(m message) {
	for _, ch := range q.consumers {
		ch.lastTag++
		ch.send(protocol.BasicDeliver, ch.consumerTag, ch.lastTag, false, m.exchange, m.key)
		ch.sendContent(m)
	}
}
