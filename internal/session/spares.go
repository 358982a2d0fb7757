package session

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// spareTime is how long a channel waits for the next request.
const spareTime = 30 * time.Second

// A channel is an open channel on which nothing but requests has happened.
type channel struct {
	*amqp.Channel
	closed <-chan *amqp.Error
	expiry *time.Timer // while it is a spare
}

// explain returns the broker's reason for the channel's end, if a call has only noticed the end.
func (ch *channel) explain(err error) error {
	if errors.Is(err, amqp.ErrClosed) {
		if reason := <-ch.closed; reason != nil && reason.Server {
			return reason
		}
	}
	return err
}

// spares are the channels that requests have left. No channel is opened while there is one, so they
// fit into the share of the calls.
type spares struct {
	mu  sync.Mutex
	all []*channel // the last one is used first, so that those expire that are not needed
}

// channel returns a spare channel, or a new one.
func (s *Session) channel() (*channel, error) {
	if spare := s.spares.take(); spare != nil && !spare.IsClosed() && !s.Closed() {
		return spare, nil
	}
	opened, err := s.conn.Channel()
	if err != nil {
		return nil, fmt.Errorf("open channel: %w", err)
	}
	return &channel{Channel: opened, closed: opened.NotifyClose(make(chan *amqp.Error, 1))}, nil
}

func (sp *spares) take() *channel {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	if len(sp.all) == 0 {
		return nil
	}
	ch := sp.all[len(sp.all)-1]
	sp.all = slices.Delete(sp.all, len(sp.all)-1, len(sp.all))
	ch.expiry.Stop()
	return ch
}

// remove reports whether ch was a spare.
func (sp *spares) remove(ch *channel) bool {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	before := len(sp.all)
	sp.all = slices.DeleteFunc(sp.all, func(spare *channel) bool { return spare == ch })
	return len(sp.all) < before
}

// keep makes a channel a spare. It closes the channel instead if the broker has ever refused one.
// Call it with a token for calls.
func (s *Session) keep(ch *channel) {
	if s.config.Quota.applies() {
		_ = ch.Close()
		return
	}
	s.spares.mu.Lock()
	defer s.spares.mu.Unlock()
	s.spares.all = append(s.spares.all, ch)
	ch.expiry = time.AfterFunc(spareTime, func() {
		select {
		case s.channels.calls <- struct{}{}: // its number is in use until it is closed
			defer func() { <-s.channels.calls }()
		case <-s.done:
		}
		if s.spares.remove(ch) {
			_ = ch.Close()
		}
	})
}
