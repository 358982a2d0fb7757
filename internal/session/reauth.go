package session

import (
	"context"
	"errors"
	"fmt"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// reauth keeps the temporary session on which calls are retried after ACCESS_REFUSED. When a
// connection's OAuth token expires, RabbitMQ before 4.0 keeps the connection open and refuses every
// call. Only a new login shows whether the permission is really missing.
type reauth struct {
	lock    chan struct{} // a mutex for session and dialedAt; send to lock, receive to unlock
	handoff chan struct{} // passes the lock to a waiting call, which may reuse the temporary session

	session  *Session // the temporary session, or nil
	dialedAt time.Time

	forbidden ExpiringSet // error texts and resources of calls that were refused after a new login too
}

const (
	// minReauthInterval is the minimum time between two new logins.
	minReauthInterval = time.Second
	// forbiddenTTL is how long an entry stays in reauth.forbidden.
	forbiddenTTL = 5 * time.Second
)

var errStaleLogin = errors.New("a new login has permissions that this connection lacks")

// WithReauth calls f. If the broker refuses f for lack of permission, WithReauth logs in on a
// temporary connection and calls f again there. If the new login has the permission, WithReauth
// closes s, so that the Reconnector dials a replacement.
//
// If the new login is refused too, s stays open. For the next five seconds, WithReauth tries no new
// login for similar calls. Two calls are similar if they fail with the same error text or share a
// resource. A resource is any name that the caller chooses, such as a message's destination.
//
// If the error wraps ErrNotConnected, the broker has neither accepted nor refused the call.
func (s *Session) WithReauth(ctx context.Context, f func(*Session) error, resources ...string) error {
	err := f(s)
	refused := asAccessRefused(err)
	refusedAt := time.Now()
	if refused == nil || s.reconnector == nil {
		return err
	}
	r := s.reconnector
	ra := &r.reauth
	resources = append(resources, refused.Reason)
	if ra.forbidden.Has(resources...) {
		return err
	}
	select {
	case ra.lock <- struct{}{}:
	case <-ra.handoff:
	case <-ctx.Done():
		return NotConnected(ctx.Err())
	}
	defer func() { go ra.unlock(r.ctx) }()
	switch { // another call may have tried a new login while this call waited for the lock
	case isClosed(s.done):
		return NotConnected(amqp.ErrClosed)
	case ra.forbidden.Has(resources...):
		return err
	}
	login, failed := s.reauthSession(ctx, refusedAt)
	switch {
	case errors.Is(failed, ErrAccessRefused):
		ra.forbidden.Add(forbiddenTTL, resources...)
		return err
	case failed != nil:
		return NotConnected(fmt.Errorf("a new login failed: %w", failed))
	}
	stop := context.AfterFunc(r.ctx, func() { login.Drop(errClosedLocally) }) //nolint:contextcheck // Reconnector.Close must interrupt f
	defer stop()
	err = f(login)
	switch {
	case asAccessRefused(err) != nil:
		ra.forbidden.Add(forbiddenTTL, resources...)
	case err == nil || Refused(err): // the new login has passed the permission check
		s.Drop(errStaleLogin)
		<-s.done // so that waiting calls see that s has ended, and do not log in
	}
	return err
}

func asAccessRefused(err error) *amqp.Error {
	if e, ok := errors.AsType[*amqp.Error](err); ok && e.Server && e.Code == amqp.AccessRefused {
		return e
	}
	return nil
}

// reauthSession returns a temporary session that was dialed after the given time. Declarations
// (Setups) that have succeeded in s are not repeated on that session. The caller must hold
// reauth.lock.
func (s *Session) reauthSession(ctx context.Context, after time.Time) (*Session, error) {
	r := s.reconnector
	ra := &r.reauth
	if ra.session != nil && ra.dialedAt.After(after) {
		return ra.session, nil
	}
	ra.closeSession(r.ctx) //nolint:contextcheck // the old session belongs to the Reconnector
	if !sleep(ctx, time.Until(ra.dialedAt.Add(minReauthInterval))) {
		return nil, ctx.Err()
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(r.ctx, cancel) //nolint:contextcheck // Reconnector.Close must cancel the dial too
	defer stop()
	ra.dialedAt = time.Now()
	login, err := connect(ctx, r.config, "", 0, r.logger, Events{})
	if err != nil {
		return nil, err
	}
	s.setupMu.Lock()
	defer s.setupMu.Unlock()
	for setup, last := range s.setups {
		if isClosed(last.done) && last.err == nil {
			login.setups[setup] = last
		}
	}
	login.lazySetups.Store(s.lazySetups.Load())
	ra.session = login
	return login, nil
}

// unlock hands the lock to a waiting call. If no call waits, it closes the temporary session and
// releases the lock.
func (ra *reauth) unlock(ctx context.Context) {
	select {
	case ra.handoff <- struct{}{}:
	default:
		ra.closeSession(ctx)
		<-ra.lock
	}
}

func (ra *reauth) closeSession(ctx context.Context) {
	if ra.session != nil {
		_ = ra.session.Close(ctx)
		ra.session = nil
	}
}
