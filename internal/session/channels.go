package session

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// minChannels is the smallest channel_max that a publisher can use: a channel for calls, one for
// messages, and one for those that the broker may refuse.
const minChannels = 3

// channels divides the channels that the broker allows on a connection. Each field holds a token
// for each open channel.
type channels struct {
	calls   chan struct{} // a quarter: calls need a channel for a moment, and wait for one
	lasting chan struct{} // the others, which stay open
	starts  chan struct{} // not channels, but the consumers that Admit has let in
}

func divide(most int) channels {
	calls := max(most/4, 1)
	return channels{make(chan struct{}, calls), make(chan struct{}, most-calls), make(chan struct{}, startsAtOnce)}
}

// checkChannels returns an error if the broker allows too few channels on a connection.
func checkChannels(most int) error {
	if most >= minChannels {
		return nil
	}
	return &amqp.Error{Code: amqp.NotAllowed, Reason: fmt.Sprintf("channel_max is %d: must be at least %d", most, minChannels)}
}

// OpenChannel opens a channel. The second result delivers the reason when the channel ends. The
// error wraps amqp.ErrChannelMax if too many are open.
func (s *Session) OpenChannel() (*amqp.Channel, <-chan *amqp.Error, error) {
	select {
	case s.channels.lasting <- struct{}{}:
	default:
		return nil, nil, fmt.Errorf("open channel: %w", amqp.ErrChannelMax)
	}
	ch, err := s.channel()
	if err != nil {
		<-s.channels.lasting
		return nil, nil, err
	}
	ended := ch.NotifyClose(make(chan *amqp.Error, 1))
	go func() {
		for range ended { // amqp091-go closes it when the channel's number is free again
		}
		<-s.channels.lasting
	}()
	return ch.Channel, ch.closed, nil
}

// InUse reports whether a channel from OpenChannel is still open.
func (s *Session) InUse() bool { return len(s.channels.lasting) > 0 }

const (
	// startsAtOnce is how many consumers may declare their objects on a session at the same time. With
	// hundreds, the broker would be too slow for all of them.
	startsAtOnce = 64
	// longestStart is how long one of them can keep another waiting.
	longestStart = 5 * time.Second
)

// Admit waits until a consumer may declare its objects. Call done afterwards.
func (s *Session) Admit(ctx context.Context) (done func(), err error) {
	select {
	case s.channels.starts <- struct{}{}:
		free := sync.OnceFunc(func() { <-s.channels.starts })
		late := time.AfterFunc(longestStart, free)
		return func() { late.Stop(); free() }, nil
	case <-ctx.Done():
		return nil, NotConnected(ctx.Err())
	}
}

// A Quota is how many channels a publisher may keep open. A broker can limit the channels of a user
// or a node. It does not announce this limit, and closes the connection that exceeds it. All
// connections of a program share a Quota, because a consumer can be refused a channel while a
// publisher has many.
type Quota struct {
	mu      sync.Mutex
	most    int           // 0 means no limit
	lowered chan struct{} // closed and replaced when most gets lower
}

// firstQuota is the quota after the broker has refused a channel. Each further refusal halves it.
const firstQuota = 16

// Lasting returns how many channels can stay open in this session. The second result is closed when
// that becomes too many.
func (s *Session) Lasting() (most int, lowered <-chan struct{}) {
	q := s.config.Quota
	most = cap(s.channels.lasting)
	if q == nil {
		return most, nil
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.lowered == nil {
		q.lowered = make(chan struct{})
	}
	if q.most > 0 {
		most = min(most, q.most)
	}
	return most, q.lowered
}

// applies reports whether the broker has refused a channel.
func (q *Quota) applies() bool {
	if q == nil {
		return false
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.most > 0
}

// learn lowers the quota if a session has ended because of too many channels.
func (q *Quota) learn(reason error) {
	refused, ok := errors.AsType[*amqp.Error](reason)
	if q == nil || !ok || refused.Code != amqp.NotAllowed || !overLimit.MatchString(refused.Reason) {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.most == 0 {
		q.most = firstQuota
	} else {
		q.most = max(q.most/2, minChannels-1)
	}
	if q.lowered != nil {
		close(q.lowered)
	}
	q.lowered = make(chan struct{})
}
