package confirm

import (
	"bytes"
	"container/list"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/session"
)

// destinationGroups is the number of channels for an exchange that routes to several queues. A
// hash of the message's destination selects the channel.
const destinationGroups = 16

// A publishChannel is an AMQP channel in confirm mode. It normally serves one exchange, so a
// refusal, or a queue that does not answer, does not affect other exchanges. Only the quarantine
// channel and the overflow channels serve several exchanges; see channelKey.
type publishChannel struct {
	*connection
	window window
	// unconfirmed counts the messages that were written, but neither acked nor nacked. If the
	// broker closes the channel, only these messages can be the cause.
	unconfirmed atomic.Int64
	stalled     atomic.Bool // a write has not advanced for stallTimeout

	opened   chan struct{}
	channel  *amqp.Channel // set before pc.opened is closed
	returns  returnTracker
	closed   chan struct{}
	closeErr error // read it only after <-closed
}

// A channelKey identifies a publishChannel within its connection.
type channelKey struct {
	exchange string
	group    int // the destination group, from 1; 0 if the channel serves all destinations
	// overflow is the number of an overflow channel, from 1, or 0 for any other channel. Exchanges
	// share the overflow channels when the broker allows too few channels.
	overflow int
	// An isolated channel carries one message or a few suspects, to find the cause of a refusal.
	isolated bool
}

// isShared reports whether the channel serves a group of destinations or of exchanges.
func (k channelKey) isShared() bool { return k.group > 0 || k.overflow > 0 }

// quarantineKey selects the channel for messages that may have made the broker close a connection.
// It also takes the other isolated messages if the broker allows too few channels.
var quarantineKey = channelKey{isolated: true}

func newPublishChannel(c *connection, key channelKey) *publishChannel {
	pc := &publishChannel{
		connection: c,
		window:     window{key: key},
		opened:     make(chan struct{}),
		closed:     make(chan struct{}),
	}
	go pc.run()
	return pc
}

// run opens the AMQP channel and waits until it closes. After an error that affects more than this
// channel, run drops the session.
func (pc *publishChannel) run() {
	defer close(pc.closed)
	// While confirms are awaited, only awaitResponse may give up, because it allows for slow lines.
	unregister := pc.session.KeepWhile(func() bool { return pc.unconfirmed.Load() > 0 })
	defer unregister()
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
	go pc.awaitResponse(answered, pc.progress.add(), nil)
	if pc.channel, refused, err = pc.session.OpenChannel(); err != nil {
		return nil, err
	}
	// The buffer has room for one basic.return per message in flight, so amqp091-go never blocks.
	// amqp091-go always delivers a basic.return before it resolves the message's confirm.
	pc.returns.pending = pc.channel.NotifyReturn(make(chan amqp.Return, maxInFlight))
	if err := pc.channel.Confirm(false); err != nil {
		return nil, fmt.Errorf("confirm mode: %w", err)
	}
	return refused, nil
}

type outcome int

const (
	unsent        outcome = iota // the broker does not have the message
	confirmed                    // basic.ack
	returned                     // basic.return, and then basic.ack
	maybeReturned                // basic.ack, after a basic.return that may be another message's
	nacked                       // basic.nack
	channelClosed                // the channel closed before the confirm
	abandoned                    // the caller's context ended before the confirm
)

func (pc *publishChannel) send(ctx context.Context, m *Message) outcome {
	a := &attempt{
		message:     m,
		channel:     pc,
		bccTest:     m.bccTest,
		deadline:    deadlineOf(ctx),
		size:        int64(len(m.Publishing.Body)),
		alone:       pc.window.key.isolated && pc.mustGoAlone(m),
		slotGranted: make(chan struct{}),
		writeDone:   make(chan struct{}),
		stalled:     make(chan struct{}),
		done:        make(chan struct{}),
	}
	pc.window.enqueue(a)
	m.SignalEnqueued()
	select {
	case <-a.slotGranted:
	case <-pc.closed:
	case <-ctx.Done():
	}
	if !isClosed(a.slotGranted) && pc.window.cancelWait(a) {
		return unsent
	}
	if !a.copyBody(ctx) {
		a.claimed.Store(true)
		go a.run(ctx) // writes nothing, but frees the slot and lets the next attempt write
		return unsent
	}
	go a.run(ctx)
	if !awaitClosed(a.done, ctx.Done()) && a.claimed.CompareAndSwap(false, true) {
		return unsent
	}
	if m.Relay != nil {
		select {
		case <-a.done:
		case <-a.stalled:
		case <-m.Relay.Stop:
		}
	}
	if !isClosed(a.done) {
		m.Attempts++
		return abandoned
	}
	if a.outcome != unsent {
		m.Attempts++
		m.Key = a.key
		m.writtenAt = a.writtenAt
	}
	return a.outcome
}

// An attempt is a single publish of a message. It runs in its own goroutine.
type attempt struct {
	message       *Message
	body          []byte // a copy, because the write can outlast Send
	size          int64  // of the body
	channel       *publishChannel
	bccTest       *bccTest                   // or nil
	deadline      *atomic.Pointer[time.Time] // of the caller's context
	grantedAt     time.Time
	alone         bool            // no other attempt may be in flight beside this one
	waiter        *list.Element   // in window.waiting
	slotGranted   chan struct{}   // closed when the attempt gets a slot
	prevWriteDone <-chan struct{} // writeDone of the previous attempt, or nil
	writeDone     chan struct{}   // closed when the write is finished or skipped
	written       *list.Element   // in connection.progress
	watched       *watchedMessage // in channel.returns
	stalled       chan struct{}   // closed when the write has not advanced for stallTimeout

	// claimed is set by the attempt right before the write, or by the caller of send when that
	// caller gives up. If the caller is first, the message is not written.
	claimed   atomic.Bool
	done      chan struct{} // closed when the fields below are set
	key       string        // from Path.Route
	writtenAt time.Time
	outcome
}

// maxEarlyCopy is the largest body that is copied before its turn to be written, which is faster.
const maxEarlyCopy = 4 << 10

// copyBody must run in the goroutine of Send, whose caller may change the body afterwards. A larger
// body first waits for the previous write, or a whole window of copies would gather in memory.
// copyBody returns false if ctx ends during that wait.
func (a *attempt) copyBody(ctx context.Context) bool {
	mustWait := a.size > maxEarlyCopy && a.prevWriteDone != nil
	if mustWait && !awaitClosed(a.prevWriteDone, ctx.Done()) {
		return false
	}
	a.body = bytes.Clone(a.message.Publishing.Body)
	return true
}

// run writes the message and waits for the confirm, even after the caller has given up. The slot
// stays taken until the confirm arrives, because the broker may still return the message, and the
// NotifyReturn buffer has room for only one return per slot.
func (a *attempt) run(ctx context.Context) {
	pc := a.channel
	defer func() {
		pc.window.release(a)
		close(a.done)
	}()
	if a.size >= largeBody {
		pc.largeBytes.Add(a.size)
		defer pc.largeBytes.Add(-a.size)
	}
	confirm := a.write(ctx)
	if confirm == nil {
		return
	}
	pc.awaitResponse(confirm.Done(), a.written, a)
	if !isClosed(confirm.Done()) {
		return // the session has ended, which amqp091-go reports before it closes the channels
	}
	if !confirm.Acked() && pc.channel.IsClosed() {
		// This is not a real nack. When a channel closes, amqp091-go marks it closed and then
		// resolves all outstanding confirms as not acked.
		return
	}
	pc.unconfirmed.Add(-1)
	pc.stalled.Store(false)
	pc.lastResponseAt.Store(time.Now().UnixNano())
	switch tally := pc.returns.answered(a.watched); {
	case !confirm.Acked():
		a.outcome = nacked
	case tally == nil:
		a.outcome = confirmed
	default:
		// The attempt keeps its slot meanwhile, so at most a window of candidates can gather.
		a.outcome = tally.outcome(pc.closed)
	}
}

// write publishes the message, once the previous attempt is written and the channel is ready. It
// returns nil if there is no confirm to wait for.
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
	if a.bccTest.isPending() && !awaitClosed(a.bccTest.done, ctx.Done()) {
		return nil
	}
	exchange, key, ok := a.claimRoute(ctx)
	if !ok {
		return nil
	}
	a.key = key
	a.writtenAt = time.Now()
	pc.unconfirmed.Add(1)
	routingKey, msg := a.message.Path.Stamp(key)
	msg.Body = a.body
	a.body = nil
	if a.message.ZeroPriority {
		session.SetZeroPriority(&msg)
	}
	a.watched = pc.returns.watch(returnKey{id: msg.MessageId, exchange: exchange, key: routingKey})
	confirm, err := pc.channel.PublishWithDeferredConfirm(exchange, routingKey, true, false, msg)
	if errors.Is(err, amqp.ErrClosed) {
		// The channel closed before the last frame was written, so the message was not sent.
		pc.unconfirmed.Add(-1)
		return nil
	}
	a.outcome = channelClosed
	if err != nil {
		pc.session.Drop(err)
		return nil
	}
	a.written = pc.progress.add()
	return confirm
}

// claimRoute waits until the message can be written, and all bindings on its route exist. It then
// sets a.claimed, and returns the route for this moment. Don't write the message if ok is false.
func (a *attempt) claimRoute(ctx context.Context) (exchange, key string, ok bool) {
	pc := a.channel
	m := a.message
	// If the end of ctx has made one message of a batch skip its write, all later ones must skip too.
	for pc.awaitWritable(ctx, m) && ctx.Err() == nil && a.claimed.CompareAndSwap(false, true) {
		if m.Source != nil && m.Source.HasLostDeliveries() {
			break // the original was lost while the copy waited, which the next attempt reports
		}
		exchange, key, err := m.Path.Route()
		if err != nil || exchange != m.Exchange {
			break // the route has changed, so Send must route the message again
		}
		binding := pc.session.BindRoute(m.Setup, key) //nolint:contextcheck // other messages share the work
		if binding == nil {
			return exchange, key, true
		}
		a.claimed.Store(false) // a caller that gives up meanwhile knows that nothing was sent
		if !awaitClosed(binding, ctx.Done()) {
			break
		}
	}
	return "", "", false
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// awaitClosed waits until either channel is closed, and reports whether c is closed.
func awaitClosed(c, end <-chan struct{}) bool {
	select {
	case <-c:
		return true
	case <-end:
		return isClosed(c)
	}
}
