package session

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// minChannels is the smallest channel_max that works. A publisher needs one channel for calls such
// as declarations, one for messages, and one to isolate messages that the broker may refuse.
const minChannels = 3

// channelSlots has the semaphores that divide a connection's channel_max between short calls and
// long-lived channels.
type channelSlots struct {
	calls          chan struct{} // a quarter of the channels, for short calls such as declarations
	hangingCalls   chan struct{} // half of the calls; see TryAcquireHangSlot
	longLived      chan struct{} // the other channels, for OpenChannel
	consumerStarts chan struct{} // limits how many consumers start at once; see AcquireStartSlot
}

func newChannelSlots(limit int) channelSlots {
	calls := max(limit/4, 1)
	return channelSlots{
		calls:          make(chan struct{}, calls),
		hangingCalls:   make(chan struct{}, max(calls/2, 1)),
		longLived:      make(chan struct{}, limit-calls),
		consumerStarts: make(chan struct{}, maxConcurrentStarts),
	}
}

func checkChannelMax(limit int) error {
	if limit >= minChannels {
		return nil
	}
	return &amqp.Error{Code: amqp.NotAllowed, Reason: fmt.Sprintf("channel_max is %d: must be at least %d", limit, minChannels)}
}

// OpenChannel opens a channel. When the channel closes, the reason is sent on the second result. If
// too many channels are already open, OpenChannel returns an error that wraps amqp.ErrChannelMax.
func (s *Session) OpenChannel() (*amqp.Channel, <-chan *amqp.Error, error) {
	select {
	case s.slots.longLived <- struct{}{}:
	default:
		return nil, nil, fmt.Errorf("open channel: %w", amqp.ErrChannelMax)
	}
	ch, err := s.getChannel()
	if err != nil {
		<-s.slots.longLived
		return nil, nil, err
	}
	ended := ch.NotifyClose(make(chan *amqp.Error, 1))
	go func() {
		for range ended { // amqp091-go closes this Go channel when the AMQP channel's number is free again
		}
		<-s.slots.longLived
	}()
	return ch.Channel, ch.closed, nil
}

// InUse reports whether a channel from OpenChannel is still open.
func (s *Session) InUse() bool { return len(s.slots.longLived) > 0 }

const (
	// maxConcurrentStarts is how many consumers may declare their objects on a session at the same
	// time. If hundreds did, the broker would answer all of them too slowly.
	maxConcurrentStarts = 64
	// startSlotTimeout is the longest time that a consumer counts towards maxConcurrentStarts.
	startSlotTimeout = 5 * time.Second
)

// AcquireStartSlot waits until a consumer may declare or bind its objects. Call done() afterwards.
func (s *Session) AcquireStartSlot(ctx context.Context) (done func(), err error) {
	select {
	case s.slots.consumerStarts <- struct{}{}:
		free := sync.OnceFunc(func() { <-s.slots.consumerStarts })
		late := time.AfterFunc(startSlotTimeout, free)
		return func() {
			late.Stop()
			free()
		}, nil
	case <-ctx.Done():
		return nil, NotConnected(ctx.Err())
	}
}

// TryAcquireHangSlot reports whether a call that can hang would leave enough channels for other
// calls. If it would, call done() after that call.
func (s *Session) TryAcquireHangSlot() (done func(), ok bool) {
	select {
	case s.slots.hangingCalls <- struct{}{}:
		return func() { <-s.slots.hangingCalls }, true
	default:
		return nil, false
	}
}

const channelIdleTimeout = 30 * time.Second

// A pooledChannel is reusable, because it has no state such as consumers or confirm mode.
type pooledChannel struct {
	*amqp.Channel
	closed    <-chan *amqp.Error
	idleTimer *time.Timer // closes the channel after channelIdleTimeout
}

// closeReasonOr returns the broker's reason for closing the channel if err is merely
// amqp.ErrClosed. Otherwise it returns err.
func (ch *pooledChannel) closeReasonOr(err error) error {
	if errors.Is(err, amqp.ErrClosed) {
		if reason := <-ch.closed; reason != nil && reason.Server {
			return reason
		}
	}
	return err
}

// idleChannels holds the channels that finished calls have left open for reuse. Idle channels are
// not counted in channelSlots. The connection still stays within channel_max, because a new channel
// is opened only if none is idle.
type idleChannels struct {
	mu    sync.Mutex
	stack []*pooledChannel // the newest is reused first, so that surplus channels time out
}

func (s *Session) getChannel() (*pooledChannel, error) {
	if idle := s.idle.pop(); idle != nil && !idle.IsClosed() && !s.Closed() {
		return idle, nil
	}
	began := time.Now()
	opened, err := s.conn.Channel()
	if err != nil {
		return nil, fmt.Errorf("open channel: %w", err)
	}
	if took := time.Since(began); s.RoundTrip() == 0 || took < s.RoundTrip() {
		s.roundTrip.Store(int64(took))
	}
	return &pooledChannel{Channel: opened, closed: opened.NotifyClose(make(chan *amqp.Error, 1))}, nil
}

// RoundTrip estimates the time to the broker and back, as the shortest time that opening a channel
// has taken. It is 0 before the first channel.
func (s *Session) RoundTrip() time.Duration { return time.Duration(s.roundTrip.Load()) }

func (ic *idleChannels) pop() *pooledChannel {
	ic.mu.Lock()
	defer ic.mu.Unlock()
	if len(ic.stack) == 0 {
		return nil
	}
	ch := ic.stack[len(ic.stack)-1]
	ic.stack = slices.Delete(ic.stack, len(ic.stack)-1, len(ic.stack))
	ch.idleTimer.Stop()
	return ch
}

func (ic *idleChannels) remove(ch *pooledChannel) bool {
	ic.mu.Lock()
	defer ic.mu.Unlock()
	before := len(ic.stack)
	ic.stack = slices.DeleteFunc(ic.stack, func(idle *pooledChannel) bool { return idle == ch })
	return len(ic.stack) < before
}

// putIdleChannel stores a channel for reuse. If the broker is known to limit channels (see Quota),
// the channel is closed instead. The caller must hold a slot of s.slots.calls.
func (s *Session) putIdleChannel(ch *pooledChannel) {
	if s.config.Quota.isLimited() {
		_ = ch.Close()
		return
	}
	s.idle.mu.Lock()
	defer s.idle.mu.Unlock()
	s.idle.stack = append(s.idle.stack, ch)
	ch.idleTimer = time.AfterFunc(channelIdleTimeout, func() {
		select {
		case s.slots.calls <- struct{}{}: // a closing channel still counts towards channel_max
			defer func() { <-s.slots.calls }()
		case <-s.done:
		}
		if s.idle.remove(ch) {
			_ = ch.Close()
		}
	})
}

// A Quota limits how many channels a publisher may keep open. A broker can limit the channels of a
// user or a node. The broker does not announce its limit, but closes any connection that exceeds
// the limit. The Quota is lowered each time that happens. Publishers and consumers share a Quota,
// because the broker may close a consumer's connection when a publisher has used up the channels.
type Quota struct {
	mu      sync.Mutex
	limit   int           // 0 means no limit
	lowered chan struct{} // closed and replaced whenever the limit falls
}

// initialQuota is the limit after the first refused channel. Each further refusal halves the limit.
const initialQuota = 16

// ChannelLimit returns how many long-lived channels this session may have open. The returned Go
// channel is closed when the Quota lowers that limit.
func (s *Session) ChannelLimit() (limit int, lowered <-chan struct{}) {
	q := s.config.Quota
	limit = cap(s.slots.longLived)
	if q == nil {
		return limit, nil
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.lowered == nil {
		q.lowered = make(chan struct{})
	}
	if q.limit > 0 {
		limit = min(limit, q.limit)
	}
	return limit, q.lowered
}

// isLimited reports whether the broker has ever refused a channel, so that the quota has a limit.
func (q *Quota) isLimited() bool {
	if q == nil {
		return false
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.limit > 0
}

// lowerIfExceeded lowers the quota if a session has ended because of too many channels.
func (q *Quota) lowerIfExceeded(reason error) {
	if q == nil {
		return
	}
	refused, ok := errors.AsType[*amqp.Error](reason)
	exceeded := ok && refused.Code == amqp.NotAllowed && overLimitPattern.MatchString(refused.Reason)
	if !exceeded {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.limit == 0 {
		q.limit = initialQuota
	} else {
		q.limit = max(q.limit/2, minChannels-1)
	}
	if q.lowered != nil {
		close(q.lowered)
	}
	q.lowered = make(chan struct{})
}
