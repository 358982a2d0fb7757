package session

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

const channelIdleTimeout = 30 * time.Second

// A pooledChannel is an open channel that can be reused, because it has no state such as consumers
// or confirm mode.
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

// idleChannels holds the channels that finished calls have left open for reuse. Idle channels need
// no slots: a new channel is opened only if none is idle, so they cannot push the connection over
// channel_max.
type idleChannels struct {
	mu    sync.Mutex
	stack []*pooledChannel // the newest is reused first, so that surplus channels time out
}

// getChannel returns an idle channel, or opens a new one.
func (s *Session) getChannel() (*pooledChannel, error) {
	if idle := s.idle.pop(); idle != nil && !idle.IsClosed() && !s.Closed() {
		return idle, nil
	}
	opened, err := s.conn.Channel()
	if err != nil {
		return nil, fmt.Errorf("open channel: %w", err)
	}
	return &pooledChannel{Channel: opened, closed: opened.NotifyClose(make(chan *amqp.Error, 1))}, nil
}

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

// remove takes ch out of the pool, and reports whether it was there.
func (ic *idleChannels) remove(ch *pooledChannel) bool {
	ic.mu.Lock()
	defer ic.mu.Unlock()
	before := len(ic.stack)
	ic.stack = slices.DeleteFunc(ic.stack, func(idle *pooledChannel) bool { return idle == ch })
	return len(ic.stack) < before
}

// putIdleChannel stores a channel for reuse. If the broker is known to limit channels, it closes
// the channel instead. The caller must hold a slot of s.slots.calls.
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
