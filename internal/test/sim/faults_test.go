package sim_test

import (
	"maps"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/test/protocol"
)

// This file has the faults in which the fake broker speaks first.

// workChannels returns the channels that consume the work queue.
func (b *broker) workChannels() []*channel { return slices.Clone(b.queues[workQueue].consumers) }

// takeBack cancels the channel's consumer, and requeues its messages. The channel stays open.
func (ch *channel) takeBack() {
	ch.send(protocol.BasicCancel, ch.consumerTag, true)
	ch.cancel()
	ch.requeueAll()
	ch.takenBack = true
}

// deleteSlowly cancels the consumers of a quorum queue at once, and removes the queue after a time.
func (b *broker) deleteSlowly(name string, length time.Duration) {
	q := b.queues[name]
	q.dying = true
	for _, ch := range slices.Clone(q.consumers) {
		ch.takeBack()
	}
	b.after(length, func() {
		b.unbindQueue(name)
		delete(b.queues, name)
	})
}

// fail closes the connection with an internal error.
func (c *connection) fail(during protocol.Method) {
	if c.failed {
		return
	}
	c.failed = true
	for _, id := range slices.Sorted(maps.Keys(c.channels)) {
		c.channels[id].close()
	}
	c.channel(0).send(protocol.ConnectionClose, uint16(amqp.InternalError), "INTERNAL_ERROR", during)
}

// stallPublishers delays all that the publishers send on their present connections.
func (b *broker) stallPublishers(length time.Duration) {
	for _, c := range b.connections {
		if c.client.name == "publisher" {
			c.stall.extend(length)
			b.after(length, c.readOn)
		}
	}
}

// blockDuringAlarm stops reading from a connection that has just begun a publish.
func (c *connection) blockDuringAlarm() {
	if c.broker.alarm.active() && !c.blocked {
		c.blocked = true
		c.channel(0).send(protocol.ConnectionBlocked, "low on memory")
		c.unblockAfterAlarm()
	}
}

func (c *connection) unblockAfterAlarm() {
	if b := c.broker; b.alarm.active() {
		b.after(b.alarm.remaining(), c.unblockAfterAlarm) // another alarm can last longer
		return
	}
	c.blocked = false
	c.channel(0).send(protocol.ConnectionUnblocked)
	c.readOn()
}
