package session

import (
	"context"
	"errors"
	"fmt"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// reauth repeat refused calls on a new connection, the login. RabbitMQ before 4 keeps a connection
// open when its token expires, and refuses every call on it.
type reauth struct {
	lock    chan struct{} // a lock for login and began: it holds a token while a call has its turn
	handoff chan struct{} // hands the lock to a waiting call, which can use the same login

	session  *Session // nil if there is none
	dialedAt time.Time

	forbidden ExpiringSet // what was refused to a new login
}

const (
	// minReauthInterval is the minimum time between two logins.
	minReauthInterval = time.Second
	// forbiddenTTL is how long a refusal to a new login is final.
	forbiddenTTL = 5 * time.Second
)

var errStaleLogin = errors.New("a new login has permissions that this connection lacks")

// Try calls f. If the broker refuses f for lack of permission, Try calls f again with a new login.
// If the new login has the permission, Try ends the session, and the Keeper makes the next one. If
// not, the session continues. For five seconds, Try then accepts refusals with the same text, or of
// calls with one of the names, without another login.
//
// An error that wraps ErrNotConnected, from f or Try, means that the broker has not decided.
func (s *Session) Try(ctx context.Context, f func(*Session) error, names ...string) error {
	err := f(s)
	refused, since := asAccessRefused(err), time.Now()
	if refused == nil || s.reconnector == nil {
		return err
	}
	r, ra := s.reconnector, &s.reconnector.reauth
	names = append(names, refused.Reason)
	if ra.forbidden.Has(names...) {
		return err
	}
	select {
	case ra.lock <- struct{}{}:
	case <-ra.handoff:
	case <-ctx.Done():
		return NotConnected(ctx.Err())
	}
	defer func() { go ra.unlock(r.ctx) }()
	switch { // another call may have found the answer
	case isClosed(s.done):
		return NotConnected(amqp.ErrClosed)
	case ra.forbidden.Has(names...):
		return err
	}
	login, failed := s.reauthSession(ctx, since)
	switch {
	case errors.Is(failed, ErrAccessRefused):
		ra.forbidden.Add(forbiddenTTL, names...)
		return err
	case failed != nil:
		return NotConnected(fmt.Errorf("a new login failed: %w", failed))
	}
	stop := context.AfterFunc(r.ctx, func() { login.Drop(errClosedLocally) }) //nolint:contextcheck // Close ends f
	defer stop()
	err = f(login)
	switch {
	case asAccessRefused(err) != nil:
		ra.forbidden.Add(forbiddenTTL, names...)
	case err == nil || Refused(err): // not for lack of permission
		s.Drop(errStaleLogin)
		<-s.done // the waiting calls need no login
	}
	return err
}

// asAccessRefused returns the broker's error if it refused a call for lack of permission.
func asAccessRefused(err error) *amqp.Error {
	if e, ok := errors.AsType[*amqp.Error](err); ok && e.Server && e.Code == amqp.AccessRefused {
		return e
	}
	return nil
}

// reauthSession returns a login that began after the given time. Setups that have succeeded in s do not
// run again. Call it with a turn.
func (s *Session) reauthSession(ctx context.Context, after time.Time) (*Session, error) {
	r, ra := s.reconnector, &s.reconnector.reauth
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
	login, _, err := connect(ctx, r.config, "", 0, r.logger, Events{})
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
	ra.session = login
	return login, nil
}

// unlock ends a call's turn. If no other call waits, pass closes the login.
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
