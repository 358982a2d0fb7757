package sim_test

import (
	"fmt"
	"slices"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

// This file answers the AMQP methods.

// The broker refuses messages with these bodies, and its error does not say which message it means.
const closesChannel, closesConnection = "closes the channel", "closes the connection"

// A channel has at most one consumer, as the library's channels do.
type channel struct {
	broker     *broker
	connection *connection
	id         uint16
	closed     bool
	hanging    bool    // a write waits for a majority, so the channel reads no more
	unread     []frame // a write that waits for broker.writesHang, and the frames behind it
	current    method  // the one that is being answered

	queue       *queue // nil unless it consumes
	consumerTag string
	noAck       bool
	prefetch    int // 0 means no limit
	lastTag     uint64
	unacked     []*delivery
	takenBack   bool // acknowledgements can still be on their way

	confirming bool
	credit     credit
	published  uint64  // the number of publishes so far
	incoming   publish // waits for its header or body
}

func (ch *channel) String() string {
	return fmt.Sprintf("%s, channel %d", ch.connection.client.name, ch.id)
}

func (ch *channel) receive(f frame) {
	d := decoder(f.payload)
	switch {
	case ch.hanging, ch.connection.failed:
	case len(ch.unread) > 0:
		ch.unread = append(ch.unread, f)
	case f.kind == frameMethod:
		ch.current = method(d.long())
		switch isWrite := khepriCommands[ch.current] > 0; {
		case isWrite && ch.connection.isCutOff():
			ch.hang()
		case isWrite && !ch.closed && ch.broker.writesHang.active():
			ch.unread = []frame{f}
			ch.broker.after(ch.broker.writesHang.remaining(), ch.readOn)
		case !ch.closed || ch.current == channelOpen || ch.current == channelClose:
			ch.answer(&d)
		}
	case ch.closed:
	case f.kind == frameHeader:
		ch.incoming.header = d.contentHeader()
	case f.kind == frameBody && string(d) == closesChannel:
		ch.refusef(amqp.PreconditionFailed, "PRECONDITION_FAILED - invalid message")
	case f.kind == frameBody && string(d) == closesConnection:
		ch.connection.fail(ch.current)
	case f.kind == frameBody: // each body fits into one frame
		ch.incoming.body = string(d)
		if !ch.connection.isCutOff() {
			ch.broker.accept(ch.incoming)
			ch.connection.blockDuringAlarm()
		}
	}
}

func (ch *channel) readOn() {
	frames := ch.unread
	ch.unread = nil
	for _, f := range frames {
		ch.receive(f)
	}
}

func (ch *channel) hang() {
	ch.hanging = true
	ch.broker.after(time.Minute, ch.connection.close)
}

func (ch *channel) reaches(q *queue) bool {
	return q.kind == ladder.Classic || !ch.connection.isCutOff()
}

func (ch *channel) answer(d *decoder) {
	ch.broker.load.commands += khepriCommands[ch.current]
	switch ch.current {
	case connectionStartOK:
		ch.send(connectionTune, channelMax, frameMax, noHeartbeat)
	case connectionTuneOK, channelCloseOK:
	case connectionOpen:
		ch.send(connectionOpenOK, "")
	case connectionClose:
		ch.send(connectionCloseOK)
	case channelOpen:
		delete(ch.connection.channels, ch.id) // a closed channel may have had this number
		ch.connection.channel(ch.id).send(channelOpenOK, longString(""))
	case channelFlow:
		ch.send(channelFlowOK, true)
	case channelClose:
		ch.close()
		ch.send(channelCloseOK)
	case confirmSelect:
		ch.confirming = true
		ch.send(confirmSelectOK)
	case exchangeDeclare:
		ch.declareExchange(d)
	case exchangeDelete:
		ch.deleteExchange(d)
	case exchangeBind:
		ch.bind(d, exchangeBindOK)
	case queueDeclare:
		ch.declareQueue(d)
	case queueBind:
		ch.bind(d, queueBindOK)
	case queueUnbind, exchangeUnbind:
		ch.unbind(d)
	case basicQos:
		d.long() // the limit in bytes
		ch.prefetch = int(d.short())
		ch.send(basicQosOK)
	case basicConsume:
		ch.consume(d)
	case basicCancel:
		ch.cancel()
		ch.send(basicCancelOK, ch.consumerTag)
	case basicPublish:
		ch.beginPublish(d)
	case basicAck, basicNack:
		ch.settle(d)
	default:
		ch.broker.history.failf("the fake broker does not implement method %v", ch.current)
		ch.refusef(amqp.NotImplemented, "NOT_IMPLEMENTED")
	}
}

func (ch *channel) send(m method, fields ...any) {
	ch.connection.send(frame{frameMethod, ch.id, encode(uint32(m), encode(fields...))})
}

func (ch *channel) sendContent(m message) {
	ch.connection.send(frame{frameHeader, ch.id, m.header.encode()})
	ch.connection.send(frame{frameBody, ch.id, []byte(m.body)})
}

// refusef closes the channel with an error.
func (ch *channel) refusef(code uint16, format string, args ...any) {
	ch.broker.load.errors++
	ch.close()
	ch.send(channelClose, code, fmt.Sprintf(format, args...), ch.current)
}

// requireExchange refuses the current method and returns false if an exchange is missing.
func (ch *channel) requireExchange(name string) bool {
	if ch.broker.exchanges[name] == nil {
		ch.refusef(amqp.NotFound, "NOT_FOUND - no exchange '%s' in vhost '/'", name)
	}
	return !ch.closed
}

// requireQueue is requireExchange for a queue.
func (ch *channel) requireQueue(name string) bool {
	if ch.broker.queues[name] == nil {
		ch.refusef(amqp.NotFound, "NOT_FOUND - no queue '%s' in vhost '/'", name)
	}
	return !ch.closed
}

func (ch *channel) declareExchange(d *decoder) {
	name, kind, options := d.name(), d.shortString(), d.flags()
	if !options.has(declarePassive) && ch.broker.exchanges[name] == nil {
		alternate, _ := d.table()["alternate-exchange"].(string)
		ch.broker.exchanges[name] = &exchange{kind: kind, alternate: alternate}
	}
	if ch.requireExchange(name) && !options.has(declareNoWait) {
		ch.send(exchangeDeclareOK)
	}
}

func (ch *channel) deleteExchange(d *decoder) {
	name, options := d.name(), d.flags()
	if e := ch.broker.exchanges[name]; e != nil && len(e.bindings) > 0 && options.has(deleteIfUnused) {
		ch.refusef(amqp.PreconditionFailed, "PRECONDITION_FAILED - exchange '%s' in vhost '/' in use", name)
		return
	}
	delete(ch.broker.exchanges, name)
	if !options.has(deleteNoWait) {
		ch.send(exchangeDeleteOK)
	}
}

func (ch *channel) declareQueue(d *decoder) {
	name, options := d.name(), d.flags()
	if !options.has(declarePassive) {
		ch.broker.declareQueue(name, d.table())
	}
	if ch.requireQueue(name) && !options.has(declareNoWait) {
		q := ch.broker.queues[name]
		ch.send(queueDeclareOK, name, uint32(len(q.ready)), uint32(len(q.consumers)))
	}
}

func (ch *channel) bind(d *decoder, reply method) {
	destination, source, key, options := d.name(), d.shortString(), d.shortString(), d.flags()
	added := binding{destination: destination, key: key, toQueue: ch.current == queueBind}
	requireDestination := ch.requireExchange
	if added.toQueue {
		requireDestination = ch.requireQueue
	}
	if ch.broker.refusingBindings.active() || ch.connection.expired {
		ch.refusef(amqp.AccessRefused, "ACCESS_REFUSED - read access to exchange '%s' in vhost '/' refused", source)
		return
	}
	if !ch.requireExchange(source) || !requireDestination(destination) {
		return
	}
	ch.broker.checker.bound(ch, added)
	if e := ch.broker.exchanges[source]; !slices.Contains(e.bindings, added) {
		e.bindings = append(e.bindings, added)
	}
	switch {
	case options.has(bindNoWait):
	case ch.broker.bindDelay > 0:
		ch.broker.after(ch.broker.bindDelay, func() { ch.send(reply) })
	default:
		ch.send(reply)
	}
}

func (ch *channel) unbind(d *decoder) {
	destination, source, key := d.name(), d.shortString(), d.shortString()
	removed := binding{destination: destination, key: key, toQueue: ch.current == queueUnbind}
	if e := ch.broker.exchanges[source]; e != nil {
		e.bindings = slices.DeleteFunc(e.bindings, func(b binding) bool { return b == removed })
	}
	if removed.toQueue {
		ch.send(queueUnbindOK)
	} else if !d.flags().has(bindNoWait) {
		ch.send(exchangeUnbindOK)
	}
}

func (ch *channel) beginPublish(d *decoder) {
	exchange, key, options := d.name(), d.shortString(), d.flags()
	if ch.connection.expired {
		ch.refusef(amqp.AccessRefused, "ACCESS_REFUSED - write access to exchange '%s' in vhost '/' refused", exchange)
		return
	}
	if exchange == defaultExchange || ch.requireExchange(exchange) {
		ch.published++
		ch.incoming = publish{
			message: message{exchange: exchange, key: key},
			channel: ch, number: ch.published, mandatory: options.has(publishMandatory),
		}
	}
}

func (ch *channel) consume(d *decoder) {
	name, tag, options, arguments := d.name(), d.shortString(), d.flags(), d.table()
	if !ch.requireQueue(name) {
		return
	}
	q := ch.broker.queues[name]
	if q.silent {
		ch.hanging = true
		return
	}
	if arguments["x-stream-offset"] != nil {
		ch.refusef(amqp.PreconditionFailed,
			"PRECONDITION_FAILED - invalid arg 'x-stream-offset' for queue '%s' in vhost '/' of queue type rabbit_%s_queue", name, q.kind)
		return
	}
	if !ch.reaches(q) {
		ch.hang()
		return
	}
	ch.broker.history.addf("%v subscribes to %s with prefetch %d", ch, name, ch.prefetch)
	ch.broker.checker.subscribed(ch, q)
	ch.queue, ch.consumerTag, ch.noAck = q, tag, options.has(consumeNoAck)
	q.consumers = append(q.consumers, ch)
	ch.send(basicConsumeOK, tag)
}

// cancel ends the channel's consumer, which keeps its unacknowledged messages.
func (ch *channel) cancel() {
	q := ch.queue
	if q == nil {
		return
	}
	ch.broker.history.addf("%v leaves %s", ch, q.name)
	ch.queue, q.consumers = nil, slices.DeleteFunc(q.consumers, func(other *channel) bool { return other == ch })
	ch.broker.checker.cancelled(ch, q)
}

func (ch *channel) hasRoom() bool {
	return ch.reaches(ch.queue) && (ch.prefetch == 0 || len(ch.unacked) < ch.prefetch)
}

// deliveryNumber returns the number that deliver has given to a message, or 0.
func deliveryNumber(correlationID string) uint64 {
	number, _ := strconv.ParseUint(correlationID, 10, 64)
	return number
}

// deliver differs from RabbitMQ in one way, which lets the checker tell duplicates apart. The
// delivery's number becomes the message's CorrelationId, so a copy that the consumer publishes names
// the delivery that it was made of.
func (ch *channel) deliver(m *queued) {
	b := ch.broker
	b.delivered++
	ch.lastTag++
	d := &delivery{queued: m, number: b.delivered, tag: ch.lastTag, sent: time.Now(), consumer: ch.connection.client}
	b.history.addf("%v goes to %v", d, ch)
	b.checker.delivered(d)
	content := m.message
	content.header.correlationID = strconv.FormatUint(d.number, 10)
	if m.deliveryCount > 0 && m.queue.arguments["x-delivery-limit"] == int64(lowDeliveryLimit) {
		content.header.addHeader("x-delivery-count", m.deliveryCount)
	}
	ch.send(basicDeliver, ch.consumerTag, d.tag, m.redelivered, m.exchange, m.key)
	ch.sendContent(content)
	if ch.noAck {
		b.remove(d)
	} else {
		ch.unacked = append(ch.unacked, d)
	}
}

func (ch *channel) settle(d *decoder) {
	tag, options := d.longLong(), d.flags()
	last := slices.IndexFunc(ch.unacked, func(d *delivery) bool { return d.tag == tag })
	if last < 0 {
		if !ch.takenBack {
			ch.broker.history.failf("%v settled the tag %d, which it does not have", ch, tag)
		}
		return
	}
	first := last
	if options.has(settleMultiple) {
		first = 0
	}
	for _, settled := range ch.unacked[first : last+1] {
		if options.has(nackRequeue) {
			ch.broker.requeue(settled, byNack)
		} else {
			ch.broker.remove(settled)
		}
	}
	ch.unacked = slices.Delete(ch.unacked, first, last+1)
}

func (ch *channel) close() {
	ch.closed = true
	ch.cancel()
	ch.requeueAll()
}

func (ch *channel) requeueAll() {
	for _, d := range ch.unacked {
		ch.broker.requeue(d, byClose)
	}
	ch.unacked = nil
}
