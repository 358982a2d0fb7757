package sim_test

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/pattern"
	"github.com/rabbitladder/ladder/internal/test/protocol"
)

// This file routes, stores and delivers messages. The broker knows nothing about delays: a message
// waits because of the queues and bindings that the library has declared.

const (
	defaultExchange = ""

	oldVersion     = "3.10.8"
	newVersion     = "4.3.6"
	holdingVersion = "4.4.2"

	stream ladder.QueueType = "stream" // only the journal is one, and the checker ignores its notes
)

// A broker is a fake RabbitMQ with one virtual host. Call its methods inside update.
type broker struct {
	mu           *sync.Mutex // the simulation's
	history      *history
	checker      *checker
	version      string
	confirmDelay time.Duration
	storeTime    time.Duration // of each message, one after the other
	roundTrip    time.Duration // delays all that the broker sends
	bindDelay    time.Duration // of the answer to a binding
	commandTime  time.Duration // of the metadata store, which runs one command at a time
	initialCount int           // the delivery count of a publisher's message in the work queue
	cutNode      string        // a node that has lost its peers
	refusedKey   string        // a binding key that a topic permission forbids
	bansClassic  bool          // declaring a classic queue closes the connection
	clockAhead   time.Duration // how far the publishers' clocks are ahead of the broker's

	connections  []*connection
	exchanges    map[string]*exchange
	queues       map[string]*queue
	unstored     []publish // the oldest first
	lastPosition int
	delivered    uint64 // the number of deliveries so far, on all channels
	load         load

	down, nacking, failedQueueFull period
	refusingBindings, writesHang   period
	storeBusy, diskBusy            period
	alarm                          period
	routesFlap                     period    // every other publish of a channel finds no route
	cutBeforeStore, cutAfterStore  int       // the number of coming publishes that lose their connection
	cutAfterGuard                  int       // the same for bindings of an exchange to itself
	cutGuards                      []binding // those bindings
}

// A load counts what calls cost the broker.
type load struct {
	commands int // in the metadata store
	errors   int // in the log
}

// khepriCommands is what RabbitMQ 4.3.6 writes to its metadata store for a call that changes nothing.
var khepriCommands = map[protocol.Method]int{
	protocol.ExchangeDelete: 5,
	protocol.ExchangeBind:   2,
	protocol.QueueBind:      2,
	protocol.QueueUnbind:    2,
}

// A period is the time for which a fault lasts.
type period struct{ end time.Time }

func (p *period) active() bool             { return p.remaining() > 0 }
func (p *period) remaining() time.Duration { return time.Until(p.end) }
func (p *period) extend(d time.Duration)   { p.end = time.Now().Add(max(d, p.remaining())) }

// add lengthens the period by d, and returns how long it now lasts.
func (p *period) add(d time.Duration) time.Duration {
	p.extend(max(p.remaining(), 0) + d)
	return p.remaining()
}

type exchange struct {
	kind       string
	alternate  string
	autoDelete bool // it is only recorded
	bindings   []binding
}

type binding struct {
	destination, key string
	toQueue          bool
}

func (b binding) leadsTo(queue string) bool { return b.toQueue && b.destination == queue }

type queue struct {
	name      string
	kind      ladder.QueueType
	arguments amqp.Table
	ready     []*queued // by position
	unacked   int
	consumers []*channel
	holding   holdingLines
	polls     int // the declarations that have asked for its counts

	confirmGap time.Duration // if set, the time from one confirm to the next
	confirming period
	silent     bool   // it answers no subscription
	nodeDown   period // of a classic queue
	dying      bool   // it is being deleted, and a subscription closes the connection
}

type message struct {
	exchange, key string
	header        contentHeader
	body          string // the message's name in the scenario
	lastDeath     death  // zero if no queue has dead-lettered the message
}

// A death is the expiry of a message in a queue.
type death struct {
	queue string
	at    time.Time
}

// A publish is a message that the broker has read, but not stored yet.
type publish struct {
	message
	channel   *channel
	number    uint64
	mandatory bool
	accepted  time.Time
}

// A queued is a message in a queue.
type queued struct {
	message
	queue         *queue
	position      int
	arrived       time.Time
	redelivered   bool
	deliveryCount int // as it counts towards a delivery limit
}

type delivery struct {
	*queued
	number     uint64 // unique among all channels
	tag        uint64
	sent       time.Time
	consumer   *client
	connection *connection
}

func (d *delivery) String() string { return fmt.Sprintf("%s (delivery %d)", d.body, d.number) }

// update calls change with the lock held, and then delivers the messages that consumers have room
// for.
func (b *broker) update(change func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	change()
	if q := b.queues[workQueue]; q != nil { // no other queue has both messages and consumers
		q.dispatch()
	}
}

func (b *broker) after(d time.Duration, change func()) {
	time.AfterFunc(d, func() { b.update(change) })
}

func (b *broker) declareQueue(name string, arguments amqp.Table) {
	if b.queues[name] == nil {
		kind, _ := arguments["x-queue-type"].(string)
		b.queues[name] = &queue{name: name, kind: cmp.Or(ladder.QueueType(kind), ladder.Classic), arguments: arguments}
	}
}

// countBindings returns the number of bindings that lead to a queue.
func (b *broker) countBindings(queue string) (n int) {
	for _, e := range b.exchanges {
		for _, bound := range e.bindings {
			if bound.leadsTo(queue) {
				n++
			}
		}
	}
	return n
}

func (b *broker) unbindQueue(queue string) {
	for _, e := range b.exchanges {
		e.bindings = slices.DeleteFunc(e.bindings, func(bound binding) bool { return bound.leadsTo(queue) })
	}
}

// accept stores a message after storeTime and confirmDelay. Until then, it is lost with its channel.
func (b *broker) accept(p publish) {
	b.history.addf("%s is published to %q with key %s by %v", p.body, p.exchange, p.key, p.channel)
	p.channel.credit.used++
	p.channel.credit.renew()
	p.accepted = time.Now()
	b.unstored = append(b.unstored, p)
	b.after(b.diskBusy.add(b.storeTime)+b.confirmDelay, func() {
		oldest := b.unstored[0] // timers of the same instant fire in any order
		b.unstored = b.unstored[1:]
		silence := min(time.Since(oldest.accepted), time.Since(oldest.channel.connection.answered))
		b.checker.storing(oldest, silence)
		b.history.addf("%s is %s", oldest.body, b.store(oldest))
	})
}

// store answers a publish, and returns the outcome for the history.
func (b *broker) store(p publish) (outcome string) {
	ch, targets := p.channel, b.route(p.exchange, p.key)
	if b.routesFlap.active() && p.mandatory && p.number%2 == 0 {
		targets = nil
	}
	switch {
	case ch.closed:
		return "not stored, because its channel has closed"
	case b.cutBeforeStore > 0:
		b.cutBeforeStore--
		ch.connection.close()
		return "not stored, and its connection is cut"
	case len(targets) == 0:
		if p.mandatory {
			ch.send(protocol.BasicReturn, uint16(amqp.NoRoute), "NO_ROUTE", p.exchange, p.key)
			ch.sendContent(p.message)
		}
		p.answer(protocol.BasicAck)
		return "unroutable"
	case b.nacking.active(), b.failedQueueFull.active() && targets[0].name == failedQueue:
		p.answer(protocol.BasicNack)
		return "nacked"
	}
	for _, q := range targets {
		b.enqueue(q, p.message)
	}
	if b.cutAfterStore > 0 {
		b.cutAfterStore--
		ch.connection.close()
		return "stored, but its connection is cut before the confirm"
	}
	if q := targets[0]; q.confirmGap > 0 {
		b.confirmSlowly(p, q)
		return "stored, and waits for its confirm"
	}
	p.answer(protocol.BasicAck)
	if targets[0].kind != stream && !p.isEcho() {
		b.checker.confirmed(p.message)
	}
	return "confirmed"
}

func (p publish) answer(m protocol.Method) {
	if p.channel.confirming && !p.channel.closed {
		p.channel.connection.answered = time.Now()
		p.channel.send(m, p.number, protocol.NoFlags)
	}
}

// route returns the queues that a message reaches. A queue appears only once.
func (b *broker) route(name, key string) []*queue {
	if name == defaultExchange && b.queues[key] != nil {
		return []*queue{b.queues[key]}
	}
	e := b.exchanges[name]
	if e == nil {
		return nil
	}
	var targets []*queue
	matched := false
	for _, bound := range e.bindings {
		if e.kind != amqp.ExchangeFanout && !pattern.Matches(bound.key, key) {
			continue
		}
		matched = true
		if bound.toQueue {
			targets = append(targets, b.queues[bound.destination])
		} else {
			targets = append(targets, b.route(bound.destination, key)...)
		}
	}
	if !matched && e.alternate != "" {
		return b.route(e.alternate, key)
	}
	slices.SortFunc(targets, func(x, y *queue) int { return cmp.Compare(x.name, y.name) })
	return slices.Compact(targets)
}

func (b *broker) enqueue(q *queue, m message) {
	b.lastPosition++
	added := &queued{message: m, queue: q, position: b.lastPosition, arrived: time.Now()}
	if q.name == workQueue && m.header.correlationID == "" {
		added.deliveryCount = b.initialCount
		added.redelivered = b.initialCount > 0
	}
	b.history.addf("%s enters %s", m.body, q.name)
	if q.kind != stream && !m.isEcho() {
		b.checker.enqueued(added)
	}
	switch {
	case m.header.expiration != "":
		b.hold(added)
		return
	case m.isEcho():
		q.returnEcho(m)
		return
	}
	q.ready = append(q.ready, added)
	if ttl, ok := q.ttl(); ok {
		b.after(ttl, func() { b.expire(q) })
	}
}

// isRoster reports whether consumers count each other in this queue.
func (q *queue) isRoster() bool { return strings.Contains(q.name, entry.RosterInfix) }

func (q *queue) ttl() (time.Duration, bool) {
	milliseconds, ok := q.arguments["x-message-ttl"].(int64)
	return time.Duration(milliseconds) * time.Millisecond, ok
}

// expire dead-letters the expired messages of a queue.
func (b *broker) expire(q *queue) {
	ttl, _ := q.ttl()
	for len(q.ready) > 0 && time.Since(q.ready[0].arrived) >= ttl {
		m := q.ready[0].message
		q.ready = q.ready[1:]
		b.deadLetter(q, m)
	}
}

func (b *broker) deadLetter(q *queue, m message) {
	m.lastDeath = death{queue: q.name, at: time.Now()}
	m.exchange, _ = q.arguments["x-dead-letter-exchange"].(string)
	m.header.removeExpiration()
	for _, target := range b.route(m.exchange, m.key) {
		b.enqueue(target, m)
	}
}

// dispatch delivers round robin, or only to the oldest consumer if that is the single active one.
func (q *queue) dispatch() {
	singleActive := q.arguments["x-single-active-consumer"] == true
	for len(q.ready) > 0 {
		i := slices.IndexFunc(q.consumers, (*channel).hasRoom)
		if i < 0 || singleActive && i > 0 {
			return
		}
		ch, m := q.consumers[i], q.ready[0]
		if !singleActive {
			q.consumers = append(slices.Delete(q.consumers, i, i+1), ch)
		}
		q.ready = q.ready[1:]
		q.unacked++
		ch.deliver(m)
	}
}

// remove deletes a message that was acknowledged, or rejected without a requeue.
func (b *broker) remove(d *delivery) {
	d.queue.unacked--
	b.history.addf("%v is acknowledged", d)
	b.checker.acknowledged(d)
}

type requeueCause string

const (
	byNack  requeueCause = "a nack"
	byClose requeueCause = "the end of its channel"
)

func (b *broker) requeue(d *delivery, cause requeueCause) {
	q := d.queue
	d.redelivered = true
	if q.kind == ladder.Quorum && (cause == byClose || b.version == oldVersion) {
		d.deliveryCount++
	}
	q.unacked--
	q.ready = append(q.ready, d.queued)
	slices.SortFunc(q.ready, func(x, y *queued) int { return cmp.Compare(x.position, y.position) })
	b.history.addf("%v is requeued by %s", d, cause)
	b.checker.requeued(d)
}

func (b *broker) cutConnections() {
	for _, c := range b.connections {
		c.close()
	}
	b.connections = nil
}

// killNodeOf makes a classic queue unavailable for a time, and cancels its consumers.
func (b *broker) killNodeOf(name string, downtime time.Duration) {
	q := b.queues[name]
	q.nodeDown.extend(downtime)
	for _, ch := range slices.Clone(q.consumers) {
		ch.cancel()
		ch.send(protocol.BasicCancel, ch.consumerTag, true)
	}
}

// restart loses the transient messages of classic queues, and refuses connections for a time.
func (b *broker) restart(downtime time.Duration) {
	b.down.extend(downtime)
	b.cutConnections()
	for _, q := range b.queues {
		q.ready = slices.DeleteFunc(q.ready, func(m *queued) bool {
			dropped := q.kind == ladder.Classic && !m.header.persistent
			if dropped {
				b.history.addf("%s is transient, and is dropped from %s", m.body, q.name)
			}
			return dropped
		})
	}
}

// backlog returns the number of messages that can still reach the consumers.
func (b *broker) backlog() int {
	n := len(b.unstored)
	for _, q := range b.queues {
		n += q.holding.count
		if _, expires := q.ttl(); expires || q.name == workQueue {
			n += len(q.ready) + q.unacked
		}
	}
	return n
}
