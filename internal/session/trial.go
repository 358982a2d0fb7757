package session

import (
	"context"
	"errors"
	"fmt"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// trials repeat refused calls on a new connection, the login. RabbitMQ before 4 keeps a connection
// open when its token expires, and refuses every call on it.
type trials struct {
	turn chan struct{} // a lock for login and began: it holds a token while a call has its turn
	next chan struct{} // hands the lock to a waiting call, which can use the same login

	login *Session // nil if there is none
	began time.Time

	forbidden ExpiringSet // what was refused to a new login
}

const (
	// pace is the minimum time between two logins.
	pace = time.Second
	// certainty is how long a refusal to a new login is final.
	certainty = 5 * time.Second
)

var errOutdated = errors.New("a new login has permissions that this connection lacks")

// Try calls f. If the broker refuses f for lack of permission, Try calls f again with a new login.
// If the new login has the permission, Try ends the session, and the Keeper makes the next one. If
// not, the session continues. For five seconds, Try then accepts refusals with the same text, or of
// calls with one of the names, without another login.
//
// An error that wraps ErrNotConnected, from f or Try, means that the broker has not decided.
func (s *Session) Try(ctx context.Context, f func(*Session) error, names ...string) error {
	err := f(s)
	refused, since := denied(err), time.Now()
	if refused == nil || s.keeper == nil {
		return err
	}
	k, t := s.keeper, &s.keeper.trials
	names = append(names, refused.Reason)
	if t.forbidden.Has(names...) {
		return err
	}
	select {
	case t.turn <- struct{}{}:
	case <-t.next:
	case <-ctx.Done():
		return NotConnected(ctx.Err())
	}
	defer func() { go t.pass(k.ctx) }()
	switch { // another call may have found the answer
	case isClosed(s.done):
		return NotConnected(amqp.ErrClosed)
	case t.forbidden.Has(names...):
		return err
	}
	login, failed := s.newLogin(ctx, since)
	switch {
	case errors.Is(failed, ErrAccessRefused):
		t.forbidden.Add(certainty, names...)
		return err
	case failed != nil:
		return NotConnected(fmt.Errorf("a new login failed: %w", failed))
	}
	stop := context.AfterFunc(k.ctx, func() { login.Drop(errClosing) }) //nolint:contextcheck // Close ends f
	defer stop()
	err = f(login)
	switch {
	case denied(err) != nil:
		t.forbidden.Add(certainty, names...)
	case err == nil || Refused(err): // not for lack of permission
		s.Drop(errOutdated)
		<-s.done // the waiting calls need no login
	}
	return err
}

// denied returns the broker's error if it refused a call for lack of permission.
func denied(err error) *amqp.Error {
	if e, ok := errors.AsType[*amqp.Error](err); ok && e.Server && e.Code == amqp.AccessRefused {
		return e
	}
	return nil
}

// newLogin returns a login that began after the given time. Setups that have succeeded in s do not
// run again. Call it with a turn.
func (s *Session) newLogin(ctx context.Context, after time.Time) (*Session, error) {
	k, t := s.keeper, &s.keeper.trials
	if t.login != nil && t.began.After(after) {
		return t.login, nil
	}
	t.end(k.ctx) //nolint:contextcheck // the login is not ctx's
	if !sleep(ctx, time.Until(t.began.Add(pace))) {
		return nil, ctx.Err()
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(k.ctx, cancel) //nolint:contextcheck // both end it
	defer stop()
	t.began = time.Now()
	login, _, err := connect(ctx, k.config, "", 0, k.logger, Events{})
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
	t.login = login
	return login, nil
}

// pass ends a call's turn. If no other call waits, pass closes the login.
func (t *trials) pass(ctx context.Context) {
	select {
	case t.next <- struct{}{}:
	default:
		t.end(ctx)
		<-t.turn
	}
}

func (t *trials) end(ctx context.Context) {
	if t.login != nil {
		_ = t.login.Close(ctx)
		t.login = nil
	}
}
