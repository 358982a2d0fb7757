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
	// window is the maximum number of messages in flight on a lane. It must be below 400: after
	// reading that many for a channel whose queue does not answer, RabbitMQ stops reading from the
	// connection.
	window = 200

	// An exchange with several queues has a lane for each of sharedLanes groups of destinations.
	// With more than 32 messages waiting for one of the queues, RabbitMQ continues to read for the
	// others, and then stops reading from the connection.
	sharedLanes  = 16
	sharedWindow = 32

	// silence is how long the broker may leave waiting messages without any answer. A node that is
	// cut off from the majority of its cluster accepts messages and heartbeats, but confirms
	// nothing.
	silence = 10 * time.Second

	// laneSilence is the same limit for one lane while others get answers, for example because its
	// queue has no leader. The session is then dropped, in case the answers were lost.
	laneSilence = 30 * silence
)

// A lane is a channel in confirm mode. All its messages go to one exchange, so a refusal, or a queue
// that does not answer, does not affect other exchanges. Only the quarantine, and the lanes that
// connection.common returns, are for several exchanges.
type lane struct {
	*connection
	exchange string
	slots    chan struct{} // holds a token for each message in flight
	// open is the number of messages that were written but not answered. After the lane has ended,
	// these are the ones that can be the reason.
	open   atomic.Int64
	silent atomic.Bool // a message has waited for longer than silence

	mu       sync.Mutex      // guards the order of attempts
	last     <-chan struct{} // closed when the last attempt has been written
	waiting  list.List       // attempts without a slot, the oldest first
	draining bool            // no attempt gets a slot any more

	opened  chan struct{}
	channel *amqp.Channel // set before opened is closed
	returns returns
	ended   chan struct{}
	reason  error // set before ended is closed
}

type laneKey struct {
	exchange string
	group    int // of destinations, from 1; 0 is all
	common   int // the number of a lane that several exchanges share, from 1; 0 is none
	// alone means one message at a time, which shows which one the broker refuses.
	alone bool
}

// quarantine is the lane for messages that may have caused the broker to close a connection.
var quarantine = laneKey{alone: true}

func newLane(c *connection, key laneKey) *lane {
	slots := window
	switch {
	case key.alone:
		slots = 1
	case key.group > 0, key.common > 0:
		slots = sharedWindow
	}
	l := &lane{
		connection: c, exchange: key.exchange, slots: make(chan struct{}, slots),
		opened: make(chan struct{}), ended: make(chan struct{}),
	}
	go l.run()
	return l
}

// run opens the lane's channel and waits for its end. It also drops the session, unless only the
// channel is affected.
func (l *lane) run() {
	defer close(l.ended)
	refused, err := l.openChannel()
	if errors.Is(err, amqp.ErrChannelMax) {
		l.reason = err
		return
	}
	if err == nil {
		close(l.opened)
		if e := <-refused; e != nil {
			err = e
			if e.Recover {
				l.reason = e
				return
			}
		}
	}
	if err != nil {
		l.session.Drop(err)
	}
	l.reason = l.session.Err()
}

func (l *lane) openChannel() (refused <-chan *amqp.Error, err error) {
	answered := make(chan struct{})
	defer close(answered)
	go l.await(answered, nil)
	if l.channel, refused, err = l.session.OpenChannel(); err != nil {
		return nil, err
	}
	// The buffer holds a return for every message in flight, so amqp091-go never blocks. It always
	// delivers a return before it resolves the message's confirm.
	l.returns.pending = l.channel.NotifyReturn(make(chan amqp.Return, cap(l.slots)))
	if err := l.channel.Confirm(false); err != nil {
		return nil, fmt.Errorf("confirm mode: %w", err)
	}
	return refused, nil
}

// An answer is the result of sending a message.
type answer int

const (
	unsent     answer = iota // the broker does not have the message
	confirmed                // basic.ack
	returned                 // basic.return, and then basic.ack
	nacked                   // basic.nack
	unanswered               // the lane ended first
	abandoned                // the caller's context ended first
)

// send sends a message and waits for the answer until ctx ends.
func (l *lane) send(ctx context.Context, m *Message) answer {
	a := l.begin(ctx, m)
	if a == nil {
		return unsent
	}
	if !happens(a.done, ctx.Done()) {
		if a.taken.CompareAndSwap(false, true) {
			return unsent
		}
		m.Attempts++
		return abandoned
	}
	if a.answer != unsent {
		m.Attempts++
		m.Key, m.written = a.key, a.written
	}
	return a.answer
}

// An attempt is one attempt to send a message on a lane.
type attempt struct {
	message  *Message
	body     []byte // a copy, because the write can outlast Send
	lane     *lane
	admitted chan struct{}   // of one that had to wait: closed when it has a slot
	before   <-chan struct{} // the previous attempt's turn
	turn     chan struct{}   // closed when this one has been written

	// taken is set by the attempt right before it writes, or by a caller that gives up earlier.
	taken   atomic.Bool
	done    chan struct{} // closed when the following are set
	key     string
	written time.Time
	answer
}

// drain stops new messages, and waits for those in flight until enough is closed.
func (l *lane) drain(enough <-chan struct{}) {
	l.mu.Lock()
	l.draining = true
	l.mu.Unlock()
	for range cap(l.slots) {
		select {
		case l.slots <- struct{}{}:
		case <-l.ended:
			return
		case <-enough:
			return
		}
	}
}

// begin waits for a slot and starts an attempt. It returns nil if ctx or the lane ends first.
// Attempts are written in the order in which they begin.
func (l *lane) begin(ctx context.Context, m *Message) *attempt {
	a := &attempt{message: m, lane: l, turn: make(chan struct{}), done: make(chan struct{})}
	place := l.enter(a)
	m.Begin()
	if place != nil {
		select {
		case <-a.admitted:
		case <-l.ended:
		case <-ctx.Done():
		}
		if !isClosed(a.admitted) && l.leave(a, place) {
			return nil
		}
	}
	a.body = bytes.Clone(m.Publishing.Body)
	go a.run(ctx)
	return a
}

// enter gives an attempt a slot and returns nil, or returns its place among those that wait.
func (l *lane) enter(a *attempt) *list.Element {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.draining {
		select {
		case l.slots <- struct{}{}:
			a.before, l.last = l.last, a.turn
			return nil
		default:
		}
	}
	a.admitted = make(chan struct{})
	return l.waiting.PushBack(a)
}

// leave ends an attempt's wait. It returns false if the attempt has a slot by now.
func (l *lane) leave(a *attempt, place *list.Element) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.waiting.Remove(place)
	return !isClosed(a.admitted)
}

// release passes a slot to the attempt that has waited longest, or frees it. That attempt gets its
// turn here, because goroutines do not run in the order in which they are woken.
func (l *lane) release() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.draining || l.waiting.Len() == 0 {
		<-l.slots
		return
	}
	a, _ := l.waiting.Remove(l.waiting.Front()).(*attempt)
	a.before, l.last = l.last, a.turn
	close(a.admitted)
}

// run writes the message and waits for the broker's answer, even after the caller has given up. The
// message keeps its slot until then, because it may still be returned.
func (a *attempt) run(ctx context.Context) {
	l := a.lane
	defer func() {
		l.release()
		close(a.done)
	}()
	confirm := a.write(ctx)
	if confirm == nil {
		return
	}
	l.await(confirm.Done(), a.message)
	if !confirm.Acked() && l.channel.IsClosed() {
		// This is not a nack. When a channel ends, amqp091-go marks it closed and then resolves all
		// open confirms like this.
		return
	}
	l.open.Add(-1)
	l.silent.Store(false)
	l.heard.Store(time.Now().UnixNano())
	switch {
	case !confirm.Acked():
		a.answer = nacked
	case l.returns.take(a):
		a.answer = returned
	default:
		a.answer = confirmed
	}
}

// write waits for the message's turn and for the broker, and writes the message. It returns nil if
// there is no confirm to wait for.
func (a *attempt) write(ctx context.Context) *amqp.DeferredConfirmation {
	defer close(a.turn)
	l := a.lane
	if a.before != nil {
		<-a.before
	}
	select {
	case <-l.opened:
	case <-l.ended:
		return nil
	case <-ctx.Done():
		return nil
	}
	if !l.ready(ctx, a.message) {
		return nil
	}
	if !a.taken.CompareAndSwap(false, true) {
		return nil
	}
	exchange, key, err := a.message.Path.Route()
	if err != nil || exchange != a.message.Exchange {
		return nil // the next attempt handles it
	}
	a.key, a.written = key, time.Now()
	l.open.Add(1)
	msg := a.message.Path.Stamp()
	msg.Body, a.body = a.body, nil
	confirm, err := l.channel.PublishWithDeferredConfirm(exchange, key, true, false, msg)
	if errors.Is(err, amqp.ErrClosed) {
		// The channel was closed before the last frame was written, so the broker cannot have the
		// message.
		l.open.Add(-1)
		return nil
	}
	a.answer = unanswered
	if err != nil {
		l.session.Drop(err)
	}
	return confirm
}

// await waits for an answer from the broker, and drops the session if it takes too long. m is the
// message, or nil. One for an optional exchange must not reach its queue much later, and only the
// end of the session cancels a stalled publish.
func (l *lane) await(answered <-chan struct{}, m *Message) {
	optional := m != nil && m.Setup.Exchange(m.Exchange).Optional
	for waited := time.Duration(0); ; {
		select {
		case <-answered:
			return
		case <-l.session.Done():
			return
		case <-time.After(silence):
		}
		if l.blocked() != nil && !optional {
			waited = 0
			l.heard.Store(time.Now().UnixNano())
			continue
		}
		waited += silence
		if !l.silent.Swap(true) {
			attributes := []any{"connection", l.config.Session.Name, "exchange", l.exchange, "waited", waited.String()}
			if m != nil {
				attributes = session.WithHelp(m.Setup, attributes...)
			}
			l.config.Logger.Warn("ladder: exchange does not answer", attributes...)
		}
		if optional {
			m.Path.Avoid(fmt.Errorf("no confirm for %v", waited))
		}
		if optional || time.Since(time.Unix(0, l.heard.Load())) >= silence || waited >= laneSilence {
			l.session.Drop(fmt.Errorf("exchange %q has confirmed nothing for %v", l.exchange, waited))
		}
	}
}

// returns holds the messages that the broker has returned until their senders ask for them. With
// the usual goroutine that drains them, 1,785 of 25,600 outcomes were wrong.
type returns struct {
	pending <-chan amqp.Return
	mu      sync.Mutex
	found   map[returnKey]int
}

// returnKey identifies a message in flight. Two attempts with the same key sent the same message
// the same way, so either can take the return.
type returnKey struct{ id, exchange, key string }

// take reports whether the broker has returned a message. Call it after the message's confirm is
// resolved, because a return comes before the confirm.
func (r *returns) take(a *attempt) bool {
	r.mu.Lock() // lock first: another attempt may be moving the return from pending to found
	defer r.mu.Unlock()
	r.collect()
	key := returnKey{a.message.Publishing.MessageId, a.message.Exchange, a.key}
	if r.found[key] == 0 {
		return false
	}
	r.found[key]--
	if r.found[key] == 0 {
		delete(r.found, key)
	}
	return true
}

func (r *returns) collect() {
	for {
		select {
		case ret, open := <-r.pending:
			if !open {
				return
			}
			if r.found == nil {
				r.found = make(map[returnKey]int)
			}
			r.found[returnKey{ret.MessageId, ret.Exchange, ret.RoutingKey}]++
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

// happens waits until c is closed, and returns false if end is closed first. If both are closed, it
// returns true.
func happens(c, end <-chan struct{}) bool {
	select {
	case <-c:
		return true
	case <-end:
		return isClosed(c)
	}
}
