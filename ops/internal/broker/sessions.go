package broker

import (
	"context"
	"errors"
	"sync"

	"github.com/rabbitladder/ladder/internal/session"
)

// WithSession calls f with a session, which is closed afterwards.
func (c *Client) WithSession(ctx context.Context, f func(*session.Session) error) error {
	return c.WithReusableSession(ctx, func(s *session.Session) (bool, error) { return false, f(s) })
}

// WithReusableSession is like WithSession, but leaves the session in c.Pool, if there is one and f
// reports that the session is clean. A clean session has no consumer, and all messages that it has
// held are back in their queue.
func (c *Client) WithReusableSession(ctx context.Context, f func(*session.Session) (isClean bool, err error)) (err error) {
	s := c.Pool.take()
	if s == nil {
		if s, err = session.Open(ctx, c.Session, c.Logger); err != nil {
			return WithContextCause(ctx, err)
		}
	}
	var isClean bool
	// The close is deferred because f can call a user's function that panics. Closing the
	// connection requeues the unacknowledged messages.
	defer func() {
		hasSucceeded := err == nil && ctx.Err() == nil
		isReusable := isClean && hasSucceeded && !s.HasLostDeliveries()
		if c.Pool != nil && isReusable {
			c.Pool.put(s)
		} else {
			err = errors.Join(err, s.Close(context.WithoutCancel(ctx)))
		}
	}()
	isClean, err = f(s)
	return WithContextCause(ctx, s.ExplainTimeout(err))
}

// A Pool keeps idle sessions between the operations of a [Client]. The client connects only if the
// pool is empty, so it has no more connections than operations have run at once.
type Pool struct {
	mu   sync.Mutex
	idle []*session.Session
}

// take returns an idle session, or nil. The pool can be nil.
func (p *Pool) take() *session.Session {
	if p == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for len(p.idle) > 0 {
		s := p.idle[0]
		p.idle = p.idle[1:]
		if !s.Closed() {
			return s
		}
	}
	return nil
}

func (p *Pool) put(s *session.Session) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.idle = append(p.idle, s)
}

// Close closes the idle sessions. Call it after all operations have ended.
func (p *Pool) Close(ctx context.Context) {
	var waits []func() error
	for s := p.take(); s != nil; s = p.take() {
		waits = append(waits, Start(nil, func() error { return s.Close(ctx) }))
	}
	for _, wait := range waits {
		_ = wait() // an idle session has nothing to lose
	}
}
