package sim_test

import "github.com/rabbitladder/ladder/internal/test/protocol"

// This file imitates RabbitMQ's flow control. Each publish uses up one of its channel's credits, and
// the broker reads no frame of a connection while one of its channels has none left.

const (
	initialCredit = 400
	creditStep    = 200 // credit comes back in steps of this size
	softLimit     = 32  // no credit comes back while this many messages wait for a slow queue
)

// A credit is the state of a channel's flow control.
type credit struct {
	used    int
	waiting int // messages that a queue with a confirmGap has not confirmed yet
}

func (c *credit) renew() {
	if c.waiting < softLimit {
		c.used %= creditStep
	}
}

func (c *connection) hasCredit() bool {
	for _, ch := range c.channels {
		if !ch.closed && ch.credit.used >= initialCredit {
			return false
		}
	}
	return true
}

// readOn passes the unread frames to their channels, as far as the credit lasts.
func (c *connection) readOn() {
	for len(c.unread) > 0 && !c.closed && !c.blocked && !c.stall.active() && c.hasCredit() {
		f := c.unread[0]
		c.unread = c.unread[1:]
		c.channel(f.Channel).receive(f)
	}
}

// confirmSlowly confirms a message when its turn has come in a queue with a confirmGap.
func (b *broker) confirmSlowly(p publish, q *queue) {
	ch := p.channel
	ch.credit.waiting++
	b.after(q.confirming.add(q.confirmGap), func() {
		p.answer(protocol.BasicAck)
		ch.credit.waiting--
		ch.credit.renew()
		ch.connection.readOn()
	})
}
