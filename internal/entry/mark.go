package entry

import (
	"context"
	"errors"
	"fmt"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/session"
)

// A Mark is the name of an exchange that stores one bit on the broker: the mark is set while the
// exchange exists. The exchange is an internal fanout, and needs a binding for Exists to work. It
// is normally bound to itself. The marks of a pause with an end time are bound to an expiring queue
// instead.
type Mark string

// Exists reports whether the mark is set. The caller must pass the answer that it expects, and the
// broker logs an error if that guess is wrong.
//
// AMQP cannot ask whether an exchange exists, so Exists makes a call that fails only for a wrong
// guess. If the mark is expected, the call is a passive declaration. Otherwise the call is a
// deletion with if-unused, which fails for a set mark because the exchange has a binding.
func (m Mark) Exists(ctx context.Context, on session.Caller, expected bool) (bool, error) {
	exists, err := m.check(ctx, on.Pipeline, expected)
	if !expected && errors.Is(err, session.ErrAccessRefused) {
		return m.check(ctx, on.Pipeline, true) // a passive declaration needs no configure permission
	}
	return exists, err
}

// Peek is like Exists, but leaves the connection open if the broker is slow to answer. It needs
// configure permission if the caller expects the mark to be missing.
func (m Mark) Peek(ctx context.Context, on *session.Session, expected bool) (bool, error) {
	return m.check(ctx, on.PipelineBestEffort, expected)
}

// Is returns a request that asserts the mark's state. Is(true) fails if the mark is missing, and
// Is(false) fails if it is set.
func (m Mark) Is(expected bool) session.Request {
	return func(ch *amqp.Channel, noWait bool) error {
		if expected {
			return ch.ExchangeDeclarePassive(string(m), "fanout", true, false, true, noWait, nil)
		}
		return ch.ExchangeDelete(string(m), true, noWait)
	}
}

// Refuses reports whether err is the broker's refusal of m.Is(expected), and not of another request
// in the same pipeline. It returns false if the broker has truncated the name in its error.
func (m Mark) Refuses(err error, expected bool) bool {
	start := "PRECONDITION_FAILED - exchange '"
	if expected {
		start = "NOT_FOUND - no exchange '"
	}
	refused, ok := errors.AsType[*amqp.Error](err)
	return ok && strings.HasPrefix(refused.Reason, start+string(m)+"'")
}

func (m Mark) check(ctx context.Context, ask func(context.Context, ...session.Request) error, expected bool) (bool, error) {
	err := ask(ctx, m.Is(expected))
	refused, ok := errors.AsType[*amqp.Error](err)
	if ok && (refused.Code == amqp.NotFound || refused.Code == amqp.PreconditionFailed) {
		return !expected, nil
	}
	return expected && err == nil, m.wrapError("look for", err)
}

// Set sets the mark.
func (m Mark) Set(ctx context.Context, on session.Caller) (err error) {
	for range 10 {
		err = m.wrapError("declare", on.Do(ctx, func(ch *amqp.Channel) error {
			if err := ch.ExchangeDeclare(string(m), "fanout", true, false, true, false, nil); err != nil {
				return err
			}
			return ch.ExchangeBind(string(m), "", string(m), false, nil)
		}))
		if !errors.Is(err, session.ErrMissing) { // a concurrent Exists can delete the exchange before it is bound
			break
		}
	}
	return err
}

// Clear removes the mark, if it exists.
func (m Mark) Clear(ctx context.Context, on session.Caller) error {
	err := on.Do(ctx, func(ch *amqp.Channel) error {
		return ch.ExchangeDelete(string(m), false, false)
	})
	return m.wrapError("delete", err)
}

// Store sets or clears the mark.
func (m Mark) Store(ctx context.Context, on *session.Session, set bool) error {
	if set {
		return m.Set(ctx, on)
	}
	return m.Clear(ctx, on)
}

func (m Mark) wrapError(verb string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("ladder: %s exchange %s: %w", verb, m, session.Explain(err))
}
