package confirm

import (
	"bytes"
	"container/list"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/session"
)

const (
	// maxInFlight is the maximum number of messages in flight on a lane. It must be below 400: after
	// reading that many for a channel whose queue does not answer, RabbitMQ stops reading from the
	// connection.
	maxInFlight = 200

	// An exchange with several queues has a lane for each of destinationGroups groups of destinations.
	// With more than 32 messages waiting for one of the queues, RabbitMQ continues to read for the
	// others, and then stops reading from the connection.
	destinationGroups = 16
	maxInFlightShared = 32

	// stallTimeout is how long the broker may leave waiting messages without any answer. A node that is
	// cut off from the majority of its cluster accepts messages and heartbeats, but confirms
	// nothing.
	stallTimeout = 10 * time.Second

	// channelStallTimeout is the same limit for one lane while others get answers, for example because its
	// queue has no leader. The session is then dropped, in case the answers were lost.
	channelStallTimeout = 30 * stallTimeout
)

// A publishChannel is a channel in confirm mode. All its messages go to one exchange, so a refusal, or a queue
// that does not answer, does not affect other exchanges. Only the quarantine, and the lanes that
// connection.common returns, are for several exchanges.
type publishChannel struct {
	*connection
	exchange string
	slots    chan struct{} // holds a token for each message in flight
	// unconfirmed is the number of messages that were written but not answered. After the lane has ended,
	// these are the ones that can be the reason.
	unconfirmed atomic.Int64
	stalled     atomic.Bool // a message has waited for longer than silence

	mu            sync.Mutex      // guards the order of attempts
	lastWriteDone <-chan struct{} // closed when the last attempt has been written
	waiting       list.List       // attempts without a slot, the oldest first
	draining      bool            // no attempt gets a slot any more

	opened   chan struct{}
	channel  *amqp.Channel // set before opened is closed
	returns  returnTracker
	closed   chan struct{}
	closeErr error // set before ended is closed
}

type channelKey struct {
	exchange string
	group    int // of destinations, from 1; 0 is all
	overflow int // the number of a lane that several exchanges share, from 1; 0 is none
	// isolated means one message at a time, which shows which one the broker refuses.
	isolated bool
}

// quarantineKey is the lane for messages that may have caused the broker to close a connection.
var quarantineKey = channelKey{isolated: true}

func newPublishChannel(c *connection, key channelKey) *publishChannel {
	slots := maxInFlight
	switch {
	case key.isolated:
		slots = 1
	case key.group > 0, key.overflow > 0:
		slots = maxInFlightShared
	}
	pc := &publishChannel{
		connection: c, exchange: key.exchange, slots: make(chan struct{}, slots),
		opened: make(chan struct{}), closed: make(chan struct{}),
	}
	go pc.run()
	return pc
}

// run opens the lane's channel and waits for its end. It also drops the session, unless only the
// channel is affected.
func (pc *publishChannel) run() {
	defer close(pc.closed)
	refused, err := pc.openChannel()
	if errors.Is(err, amqp.ErrChannelMax) {
		pc.closeErr = err
		return
	}
	if err == nil {
		close(pc.opened)
		if e := <-refused; e != nil {
			err = e
			if e.Recover {
				pc.closeErr = e
				return
			}
		}
	}
	if err != nil {
		pc.session.Drop(err)
	}
	pc.closeErr = pc.session.Err()
}

func (pc *publishChannel) openChannel() (refused <-chan *amqp.Error, err error) {
	answered := make(chan struct{})
	defer close(answered)
	go pc.awaitResponse(answered, nil)
	if pc.channel, refused, err = pc.session.OpenChannel(); err != nil {
		return nil, err
	}
	// The buffer holds a return for every message in flight, so amqp091-go never blocks. It always
	// delivers a return before it resolves the message's confirm.
	pc.returns.pending = pc.channel.NotifyReturn(make(chan amqp.Return, cap(pc.slots)))
	if err := pc.channel.Confirm(false); err != nil {
		return nil, fmt.Errorf("confirm mode: %w", err)
	}
	return refused, nil
}

// An outcome is the result of sending a message.
type outcome int

const (
	unsent        outcome = iota // the broker does not have the message
	confirmed                    // basic.ack
	returned                     // basic.return, and then basic.ack
	nacked                       // basic.nack
	channelClosed                // the lane ended first
	abandoned                    // the caller's context ended first
)

// send sends a message and waits for the answer until ctx ends.
func (pc *publishChannel) send(ctx context.Context, m *Message) outcome {
	a := pc.startAttempt(ctx, m)
	if a == nil {
		return unsent
	}
	if !awaitClosed(a.done, ctx.Done()) {
		if a.claimed.CompareAndSwap(false, true) {
			return unsent
		}
		m.Attempts++
		return abandoned
	}
	if a.outcome != unsent {
		m.Attempts++
		m.Key, m.writtenAt = a.routingKey, a.writtenAt
	}
	return a.outcome
}

// An attempt is one attempt to send a message on a lane.
type attempt struct {
	message       *Message
	body          []byte // a copy, because the write can outlast Send
	channel       *publishChannel
	slotGranted   chan struct{}   // of one that had to wait: closed when it has a slot
	prevWriteDone <-chan struct{} // the previous attempt's turn
	writeDone     chan struct{}   // closed when this one has been written

	// claimed is set by the attempt right before it writes, or by a caller that gives up earlier.
	claimed    atomic.Bool
	done       chan struct{} // closed when the following are set
	routingKey string
	writtenAt  time.Time
	outcome
}

// drain stops new messages, and waits for those in flight until enough is closed.
func (pc *publishChannel) drain(timeout <-chan struct{}) {
	pc.mu.Lock()
	pc.draining = true
	pc.mu.Unlock()
	for range cap(pc.slots) {
		select {
		case pc.slots <- struct{}{}:
		case <-pc.closed:
			return
		case <-timeout:
			return
		}
	}
}

// startAttempt waits for a slot and starts an attempt. It returns nil if ctx or the lane ends first.
// Attempts are written in the order in which they begin.
func (pc *publishChannel) startAttempt(ctx context.Context, m *Message) *attempt {
	a := &attempt{message: m, channel: pc, writeDone: make(chan struct{}), done: make(chan struct{})}
	waiter := pc.acquireOrEnqueue(a)
	m.Begin()
	if waiter != nil {
		select {
		case <-a.slotGranted:
		case <-pc.closed:
		case <-ctx.Done():
		}
		if !isClosed(a.slotGranted) && pc.cancelWait(a, waiter) {
			return nil
		}
	}
	a.body = bytes.Clone(m.Publishing.Body)
	go a.run(ctx)
	return a
}

// acquireOrEnqueue gives an attempt a slot and returns nil, or returns its place among those that wait.
func (pc *publishChannel) acquireOrEnqueue(a *attempt) *list.Element {
	pc.mu.Lock()
	defer pc.mu.Unlock()
	if !pc.draining {
		select {
		case pc.slots <- struct{}{}:
			a.prevWriteDone, pc.lastWriteDone = pc.lastWriteDone, a.writeDone
			return nil
		default:
		}
	}
	a.slotGranted = make(chan struct{})
	return pc.waiting.PushBack(a)
}

// cancelWait ends an attempt's wait. It returns false if the attempt has a slot by now.
func (pc *publishChannel) cancelWait(a *attempt, waiter *list.Element) bool {
	pc.mu.Lock()
	defer pc.mu.Unlock()
	pc.waiting.Remove(waiter)
	return !isClosed(a.slotGranted)
}

// releaseSlot passes a slot to the attempt that has waited longest, or frees it. That attempt gets its
// turn here, because goroutines do not run in the order in which they are woken.
func (pc *publishChannel) releaseSlot() {
	pc.mu.Lock()
	defer pc.mu.Unlock()
	if pc.draining || pc.waiting.Len() == 0 {
		<-pc.slots
		return
	}
	a, _ := pc.waiting.Remove(pc.waiting.Front()).(*attempt)
	a.prevWriteDone, pc.lastWriteDone = pc.lastWriteDone, a.writeDone
	close(a.slotGranted)
}

// run writes the message and waits for the broker's answer, even after the caller has given up. The
// message keeps its slot until then, because it may still be returned.
func (a *attempt) run(ctx context.Context) {
	pc := a.channel
	defer func() {
		pc.releaseSlot()
		close(a.done)
	}()
	confirm := a.write(ctx)
	if confirm == nil {
		return
	}
	pc.awaitResponse(confirm.Done(), a.message)
	if !confirm.Acked() && pc.channel.IsClosed() {
		// This is not a nack. When a channel ends, amqp091-go marks it closed and then resolves all
		// open confirms like this.
		return
	}
	pc.unconfirmed.Add(-1)
	pc.stalled.Store(false)
	pc.lastResponseAt.Store(time.Now().UnixNano())
	switch {
	case !confirm.Acked():
		a.outcome = nacked
	case pc.returns.take(a):
		a.outcome = returned
	default:
		a.outcome = confirmed
	}
}

// write waits for the message's turn and for the broker, and writes the message. It returns nil if
// there is no confirm to wait for.
func (a *attempt) write(ctx context.Context) *amqp.DeferredConfirmation {
	defer close(a.writeDone)
	pc := a.channel
	if a.prevWriteDone != nil {
		<-a.prevWriteDone
	}
	select {
	case <-pc.opened:
	case <-pc.closed:
		return nil
	case <-ctx.Done():
		return nil
	}
	if !pc.awaitWritable(ctx, a.message) {
		return nil
	}
	if !a.claimed.CompareAndSwap(false, true) {
		return nil
	}
	exchange, key, err := a.message.Path.Route()
	if err != nil || exchange != a.message.Exchange {
		return nil // the next attempt handles it
	}
	a.routingKey, a.writtenAt = key, time.Now()
	pc.unconfirmed.Add(1)
	msg := a.message.Path.Stamp()
	msg.Body, a.body = a.body, nil
	confirm, err := pc.channel.PublishWithDeferredConfirm(exchange, key, true, false, msg)
	if errors.Is(err, amqp.ErrClosed) {
		// The channel was closed before the last frame was written, so the broker cannot have the
		// message.
		pc.unconfirmed.Add(-1)
		return nil
	}
	a.outcome = channelClosed
	if err != nil {
		pc.session.Drop(err)
	}
	return confirm
}

// awaitResponse waits for an answer from the broker, and drops the session if it takes too long. m is the
// message, or nil. One for an optional exchange must not reach its queue much later, and only the
// end of the session cancels a stalled publish.
func (pc *publishChannel) awaitResponse(answered <-chan struct{}, m *Message) {
	optional := m != nil && m.Setup.Exchange(m.Exchange).Optional
	for waited := time.Duration(0); ; {
		select {
		case <-answered:
			return
		case <-pc.session.Done():
			return
		case <-time.After(stallTimeout):
		}
		if pc.blockedErr() != nil && !optional {
			waited = 0
			pc.lastResponseAt.Store(time.Now().UnixNano())
			continue
		}
		waited += stallTimeout
		if !pc.stalled.Swap(true) {
			attributes := []any{"connection", pc.config.Session.Name, "exchange", pc.exchange, "waited", waited.String()}
			if m != nil {
				attributes = session.WithHelp(m.Setup, attributes...)
			}
			pc.config.Logger.Warn("ladder: exchange does not answer", attributes...)
		}
		if optional {
			m.Path.Avoid(fmt.Errorf("no confirm for %v", waited))
		}
		if optional || time.Since(time.Unix(0, pc.lastResponseAt.Load())) >= stallTimeout || waited >= channelStallTimeout {
			pc.session.Drop(fmt.Errorf("exchange %q has confirmed nothing for %v", pc.exchange, waited))
		}
	}
}

// returnTracker holds the messages that the broker has returned until their senders ask for them. With
// the usual goroutine that drains them, 1,785 of 25,600 outcomes were wrong.
type returnTracker struct {
	pending <-chan amqp.Return
	mu      sync.Mutex
	counts  map[returnKey]int
}

// returnKey identifies a message in flight. Two attempts with the same key sent the same message
// the same way, so either can take the return.
type returnKey struct{ id, exchange, key string }

// take reports whether the broker has returned a message. Call it after the message's confirm is
// resolved, because a return comes before the confirm.
func (r *returnTracker) take(a *attempt) bool {
	r.mu.Lock() // lock first: another attempt may be moving the return from pending to found
	defer r.mu.Unlock()
	r.drainPending()
	key := returnKey{a.message.Publishing.MessageId, a.message.Exchange, a.routingKey}
	if r.counts[key] == 0 {
		return false
	}
	r.counts[key]--
	if r.counts[key] == 0 {
		delete(r.counts, key)
	}
	return true
}

func (r *returnTracker) drainPending() {
	for {
		select {
		case ret, open := <-r.pending:
			if !open {
				return
			}
			if r.counts == nil {
				r.counts = make(map[returnKey]int)
			}
			r.counts[returnKey{ret.MessageId, ret.Exchange, ret.RoutingKey}]++
		default:
			return
		}
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// awaitClosed waits until c is closed, and returns false if end is closed first. If both are closed, it
// returns true.
func awaitClosed(c, end <-chan struct{}) bool {
	select {
	case <-c:
		return true
	case <-end:
		return isClosed(c)
	}
}
