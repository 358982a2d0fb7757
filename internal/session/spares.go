package session

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// channelIdleTimeout is how long a channel waits for the next request.
const channelIdleTimeout = 30 * time.Second

// A pooledChannel is an open channel on which nothing but requests has happened.
type pooledChannel struct {
	*amqp.Channel
	closed    <-chan *amqp.Error
	idleTimer *time.Timer // while it is a idle
}

// closeReasonOr returns the broker's reason for the channel's end, if a call has only noticed the end.
func (ch *pooledChannel) closeReasonOr(err error) error {
	if errors.Is(err, amqp.ErrClosed) {
		if reason := <-ch.closed; reason != nil && reason.Server {
			return reason
		}
	}
	return err
}

// idleChannels are the channels that requests have left. No channel is opened while there is one, so they
// fit into the share of the calls.
type idleChannels struct {
	mu    sync.Mutex
	stack []*pooledChannel // the last one is used first, so that those expire that are not needed
}

// getChannel returns a spare channel, or a new one.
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

// remove reports whether ch was a spare.
func (ic *idleChannels) remove(ch *pooledChannel) bool {
	ic.mu.Lock()
	defer ic.mu.Unlock()
	before := len(ic.stack)
	ic.stack = slices.DeleteFunc(ic.stack, func(idle *pooledChannel) bool { return idle == ch })
	return len(ic.stack) < before
}

// putIdleChannel makes a channel a spare. It closes the channel instead if the broker has ever refused one.
// Call it with a token for calls.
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
		case s.slots.calls <- struct{}{}: // its number is in use until it is closed
			defer func() { <-s.slots.calls }()
		case <-s.done:
		}
		if s.idle.remove(ch) {
			_ = ch.Close()
		}
	})
}
