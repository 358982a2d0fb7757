package sim_test

import (
	"fmt"
	"slices"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/protocol"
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
	hanging    bool             // a write waits for a majority, so the channel reads no more
	unread     []protocol.Frame // a write that waits for broker.writesHang, and the frames behind it
	current    protocol.Method  // the one that is being answered

	queue       *queue // nil unless it consumes
	consumerTag string
	noAck       bool
	prefetch    int // 0 means no limit
	lastTag     uint64
	unacked     []*delivery
	takenBack   bool // acknowledgements can still be on their way

	confirming    bool
	inTransaction bool // the library never commits one
	credit        credit
	published     uint64  // the number of publishes so far
	incoming      publish // waits for its header or body
}

func (ch *channel) String() string {
	return fmt.Sprintf("%s, channel %d", ch.connection.client.name, ch.id)
}

func (ch *channel) receive(f protocol.Frame) {
	d := protocol.Decoder(f.Payload)
	switch {
	case ch.hanging, ch.connection.failed:
	case len(ch.unread) > 0:
		ch.unread = append(ch.unread, f)
	case f.Kind == protocol.FrameMethod:
		ch.current = protocol.Method(d.Long())
		switch isWrite := khepriCommands[ch.current] > 0; {
		case isWrite && ch.connection.isCutOff():
			ch.hang()
		case isWrite && !ch.closed && ch.broker.writesHang.active():
			ch.unread = []protocol.Frame{f}
			ch.broker.after(ch.broker.writesHang.remaining(), ch.readOn)
		case !ch.closed || ch.current == protocol.ChannelOpen || ch.current == protocol.ChannelClose:
			ch.answer(&d)
		}
	case ch.closed:
	case f.Kind == protocol.FrameHeader:
		ch.incoming.header = readContentHeader(&d)
		if !ch.incoming.header.hasBody() {
			ch.finishPublish()
		}
		if !ch.connection.isCutOff() {
			ch.connection.blockDuringAlarm()
		}
	case f.Kind == protocol.FrameBody && string(d) == closesChannel:
		ch.refusef(amqp.PreconditionFailed, "PRECONDITION_FAILED - invalid message")
	case f.Kind == protocol.FrameBody && string(d) == closesConnection:
		ch.connection.fail(ch.current)
	case f.Kind == protocol.FrameBody: // each body fits into one frame
		ch.incoming.body = string(d)
		ch.finishPublish()
	}
}

func (ch *channel) finishPublish() {
	if !ch.connection.isCutOff() && !ch.inTransaction {
		ch.broker.accept(ch.incoming)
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

func (ch *channel) answer(d *protocol.Decoder) {
	ch.broker.load.commands += khepriCommands[ch.current]
	switch ch.current {
	case protocol.ConnectionStartOK:
		ch.send(protocol.ConnectionTune, protocol.ChannelMax, protocol.FrameMax, protocol.NoHeartbeat)
	case protocol.ConnectionTuneOK, protocol.ChannelCloseOK:
	case protocol.ConnectionOpen:
		ch.send(protocol.ConnectionOpenOK, "")
	case protocol.ConnectionClose:
		ch.send(protocol.ConnectionCloseOK)
	case protocol.ChannelOpen:
		delete(ch.connection.channels, ch.id) // a closed channel may have had this number
		ch.connection.channel(ch.id).send(protocol.ChannelOpenOK, protocol.LongString(""))
	case protocol.ChannelFlow:
		ch.send(protocol.ChannelFlowOK, true)
	case protocol.ChannelClose:
		ch.close()
		ch.send(protocol.ChannelCloseOK)
	case protocol.ConfirmSelect:
		ch.confirming = true
		ch.send(protocol.ConfirmSelectOK)
	case protocol.TxSelect:
		ch.inTransaction = true
		ch.send(protocol.TxSelectOK)
	case protocol.TxRollback:
		ch.send(protocol.TxRollbackOK)
	case protocol.ExchangeDeclare:
		ch.declareExchange(d)
	case protocol.ExchangeDelete:
		ch.deleteExchange(d)
	case protocol.ExchangeBind:
		ch.bind(d, protocol.ExchangeBindOK)
	case protocol.QueueDeclare:
		ch.declareQueue(d)
	case protocol.QueueDelete:
		delete(ch.broker.queues, d.Name())
		ch.send(protocol.QueueDeleteOK, uint32(0))
	case protocol.QueueBind:
		ch.bind(d, protocol.QueueBindOK)
	case protocol.QueueUnbind, protocol.ExchangeUnbind:
		ch.unbind(d)
	case protocol.BasicQos:
		d.Long() // the limit in bytes
		ch.prefetch = int(d.Short())
		ch.send(protocol.BasicQosOK)
	case protocol.BasicConsume:
		ch.consume(d)
	case protocol.BasicCancel:
		ch.cancel()
		ch.send(protocol.BasicCancelOK, ch.consumerTag)
	case protocol.BasicPublish:
		ch.beginPublish(d)
	case protocol.BasicAck, protocol.BasicNack:
		ch.settle(d)
	default:
		ch.broker.history.failf("the fake broker does not implement method %v", ch.current)
		ch.refusef(amqp.NotImplemented, "NOT_IMPLEMENTED")
	}
}

func (ch *channel) send(m protocol.Method, fields ...any) {
	ch.connection.send(protocol.Frame{Kind: protocol.FrameMethod, Channel: ch.id, Payload: protocol.Encode(uint32(m), protocol.Encode(fields...))})
}

func (ch *channel) sendContent(m message) {
	ch.connection.send(protocol.Frame{Kind: protocol.FrameHeader, Channel: ch.id, Payload: m.header.encode()})
	if m.header.hasBody() {
		ch.connection.send(protocol.Frame{Kind: protocol.FrameBody, Channel: ch.id, Payload: []byte(m.body)})
	}
}

// refusef closes the channel with an error.
func (ch *channel) refusef(code uint16, format string, args ...any) {
	ch.broker.load.errors++
	ch.close()
	text := fmt.Sprintf(format, args...)
	if len(text) > 255 {
		text = text[:252] + "..."
	}
	ch.send(protocol.ChannelClose, code, text, ch.current)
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
	switch q := ch.broker.queues[name]; {
	case q == nil:
		ch.refusef(amqp.NotFound, "NOT_FOUND - no queue '%s' in vhost '/'", name)
	case q.nodeDown.active() && ch.broker.version == oldVersion:
		ch.refusef(amqp.NotFound, "NOT_FOUND - home node 'c' of durable queue '%s' in vhost '/' is down or inaccessible", name)
	}
	return !ch.closed
}

// askQueue calls answer when the queue's node is up, or refuses the current method after a while.
func (ch *channel) askQueue(q *queue, answer func()) {
	const patience = 66 * time.Second
	if !q.nodeDown.active() {
		answer()
		return
	}
	ch.hanging = true
	ch.broker.after(min(q.nodeDown.remaining(), patience), func() {
		ch.hanging = false
		switch {
		case ch.closed:
		case q.nodeDown.active():
			ch.refusef(amqp.NotFound, "NOT_FOUND - failed to perform operation on queue '%s' in vhost '/' due to timeout", q.name)
		default:
			answer()
		}
	})
}

func (ch *channel) declareExchange(d *protocol.Decoder) {
	name, kind, options := d.Name(), d.ShortString(), d.Flags()
	if !options.Has(protocol.DeclarePassive) && ch.broker.exchanges[name] == nil {
		argument := d.Table()["alternate-exchange"]
		alternate, isName := argument.(string)
		if argument != nil && !isName {
			ch.refusef(amqp.PreconditionFailed, "PRECONDITION_FAILED - invalid type 'signedint' for arg 'alternate-exchange' in exchange '%s' in vhost '/'", name)
			return
		}
		ch.broker.exchanges[name] = &exchange{kind: kind, alternate: alternate, autoDelete: options.Has(protocol.DeclareAutoDelete)}
	}
	if ch.requireExchange(name) && !options.Has(protocol.DeclareNoWait) {
		ch.send(protocol.ExchangeDeclareOK)
	}
}

func (ch *channel) deleteExchange(d *protocol.Decoder) {
	name, options := d.Name(), d.Flags()
	if e := ch.broker.exchanges[name]; e != nil && len(e.bindings) > 0 && options.Has(protocol.DeleteIfUnused) {
		ch.refusef(amqp.PreconditionFailed, "PRECONDITION_FAILED - exchange '%s' in vhost '/' in use", name)
		return
	}
	delete(ch.broker.exchanges, name)
	if !options.Has(protocol.DeleteNoWait) {
		ch.send(protocol.ExchangeDeleteOK)
	}
}

func (ch *channel) declareQueue(d *protocol.Decoder) {
	name, options := d.Name(), d.Flags()
	if !options.Has(protocol.DeclarePassive) {
		arguments := d.Table()
		if ch.broker.bansClassic && arguments["x-queue-type"] == string(ladder.Classic) {
			ch.connection.fail(ch.current)
			return
		}
		ch.broker.declareQueue(name, arguments)
	}
	if ch.requireQueue(name) && !options.Has(protocol.DeclareNoWait) {
		q := ch.broker.queues[name]
		q.polls++
		ch.askQueue(q, func() { ch.send(protocol.QueueDeclareOK, name, uint32(len(q.ready)), uint32(len(q.consumers))) })
	}
}

func (ch *channel) bind(d *protocol.Decoder, reply protocol.Method) {
	destination, source, key, options := d.Name(), d.ShortString(), d.ShortString(), d.Flags()
	added := binding{destination: destination, key: key, toQueue: ch.current == protocol.QueueBind}
	requireDestination := ch.requireExchange
	if added.toQueue {
		requireDestination = ch.requireQueue
	}
	refusesKey := ch.broker.refusedKey != "" && key == ch.broker.refusedKey
	if refusesKey || ch.broker.refusingBindings.active() || ch.connection.expired {
		ch.refusef(amqp.AccessRefused, "ACCESS_REFUSED - read access to exchange '%s' in vhost '/' refused", source)
		return
	}
	if !ch.requireExchange(source) || !requireDestination(destination) {
		return
	}
	ch.broker.checker.bound(ch, added)
	ch.checkGuarded(source, added)
	if e := ch.broker.exchanges[source]; !slices.Contains(e.bindings, added) {
		e.bindings = append(e.bindings, added)
	}
	switch {
	case source == destination && !added.toQueue && ch.broker.cutAfterGuard > 0:
		ch.broker.cutAfterGuard--
		ch.broker.cutGuards = append(ch.broker.cutGuards, added)
		ch.connection.close()
	case options.Has(protocol.BindNoWait):
	case ch.broker.bindDelay > 0:
		ch.broker.after(ch.broker.bindDelay, func() { ch.send(reply) })
	default:
		ch.send(reply)
	}
}

func (ch *channel) unbind(d *protocol.Decoder) {
	destination, source, key := d.Name(), d.ShortString(), d.ShortString()
	removed := binding{destination: destination, key: key, toQueue: ch.current == protocol.QueueUnbind}
	if e := ch.broker.exchanges[source]; e != nil {
		e.bindings = slices.DeleteFunc(e.bindings, func(b binding) bool { return b == removed })
	}
	if removed.toQueue {
		ch.send(protocol.QueueUnbindOK)
	} else if !d.Flags().Has(protocol.BindNoWait) {
		ch.send(protocol.ExchangeUnbindOK)
	}
}

func (ch *channel) beginPublish(d *protocol.Decoder) {
	exchange, key, options := d.Name(), d.ShortString(), d.Flags()
	if ch.connection.expired {
		ch.refusef(amqp.AccessRefused, "ACCESS_REFUSED - write access to exchange '%s' in vhost '/' refused", exchange)
		return
	}
	if exchange == defaultExchange || ch.requireExchange(exchange) {
		ch.published++
		ch.incoming = publish{
			exchange: exchange, key: key,
			channel: ch, number: ch.published, mandatory: options.Has(protocol.PublishMandatory),
		}
	}
}

func (ch *channel) consume(d *protocol.Decoder) {
	name, tag, options, arguments := d.Name(), d.ShortString(), d.Flags(), d.Table()
	if !ch.requireQueue(name) {
		return
	}
	q := ch.broker.queues[name]
	if q.silent {
		ch.hanging = true
		return
	}
	if q.dying && arguments["x-stream-offset"] == nil {
		ch.connection.fail(ch.current)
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
	ch.askQueue(q, func() {
		ch.broker.history.addf("%v subscribes to %s with prefetch %d", ch, name, ch.prefetch)
		ch.broker.checker.subscribed(ch, q)
		ch.queue, ch.consumerTag, ch.noAck = q, tag, options.Has(protocol.ConsumeNoAck)
		q.consumers = append(q.consumers, ch)
		ch.send(protocol.BasicConsumeOK, tag)
	})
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
	d := &delivery{
		queued:     m,
		number:     b.delivered,
		tag:        ch.lastTag,
		sent:       time.Now(),
		consumer:   ch.connection.client,
		connection: ch.connection,
	}
	b.history.addf("%v goes to %v", d, ch)
	b.checker.delivered(d)
	content := m.message
	content.header.correlationID = strconv.FormatUint(d.number, 10)
	if m.deliveryCount > 0 {
		content.header.addHeader("x-delivery-count", protocol.Encode(protocol.FieldInt64, int64(m.deliveryCount)))
	}
	if !m.lastDeath.at.IsZero() {
		content.header.addDeath(m.lastDeath)
	}
	ch.send(protocol.BasicDeliver, ch.consumerTag, d.tag, m.redelivered, m.exchange, m.key)
	ch.sendContent(content)
	if ch.noAck {
		b.remove(d)
	} else {
		ch.unacked = append(ch.unacked, d)
	}
}

func (ch *channel) settle(d *protocol.Decoder) {
	tag, options := d.LongLong(), d.Flags()
	last := slices.IndexFunc(ch.unacked, func(d *delivery) bool { return d.tag == tag })
	if last < 0 {
		if !ch.takenBack {
			ch.broker.history.failf("%v settled the tag %d, which it does not have", ch, tag)
		}
		return
	}
	first := last
	if options.Has(protocol.SettleMultiple) {
		first = 0
	}
	for _, settled := range ch.unacked[first : last+1] {
		if options.Has(protocol.NackRequeue) {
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
