package entry

import (
	"context"
	"errors"
	"fmt"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/session"
)

// A Mark stores one bit on the broker. It is an internal fanout exchange that is bound to itself.
// Operators set the marks of a pause in another way, so that they can expire.
type Mark string

// Exists reports whether the mark is set. The broker logs an error if that was not expected.
//
// AMQP answers questions by refusing a call. A passive declaration is refused for a missing
// exchange, and a deletion "if unused" for one that has a binding.
func (m Mark) Exists(ctx context.Context, on *session.Session, expected bool) (bool, error) {
	exists, err := m.ask(ctx, on.Do, expected)
	if !expected && errors.Is(err, session.ErrAccessRefused) {
		return m.ask(ctx, on.Do, true) // that needs no configure permission
	}
	return exists, err
}

// Peek is like Exists, but waits for a slow broker instead of ending the session. Unless the mark
// is expected, it needs configure permission.
func (m Mark) Peek(ctx context.Context, on *session.Session, expected bool) (bool, error) {
	return m.ask(ctx, on.DoAside, expected)
}

func (m Mark) ask(ctx context.Context, do func(context.Context, func(*amqp.Channel) error) error, expected bool) (bool, error) {
	err := do(ctx, func(ch *amqp.Channel) error {
		if expected {
			return ch.ExchangeDeclarePassive(string(m), "fanout", true, false, true, false, nil)
		}
		return ch.ExchangeDelete(string(m), true, false)
	})
	if refused, ok := errors.AsType[*amqp.Error](err); ok && (refused.Code == amqp.NotFound || refused.Code == amqp.PreconditionFailed) {
		return !expected, nil
	}
	return expected && err == nil, m.explain("look for", err)
}

// Set sets the mark.
func (m Mark) Set(ctx context.Context, on *session.Session) (err error) {
	for range 10 {
		err = m.explain("declare", on.Do(ctx, func(ch *amqp.Channel) error {
			if err := ch.ExchangeDeclare(string(m), "fanout", true, false, true, false, nil); err != nil {
				return err
			}
			return ch.ExchangeBind(string(m), "", string(m), false, nil)
		}))
		if !errors.Is(err, session.ErrMissing) { // Exists can delete it between the two calls
			break
		}
	}
	return err
}

// Clear removes the mark, if it exists.
func (m Mark) Clear(ctx context.Context, on *session.Session) error {
	return m.explain("delete", on.Do(ctx, func(ch *amqp.Channel) error { return ch.ExchangeDelete(string(m), false, false) }))
}

// Store sets or clears the mark.
func (m Mark) Store(ctx context.Context, on *session.Session, set bool) error {
	if set {
		return m.Set(ctx, on)
	}
	return m.Clear(ctx, on)
}

func (m Mark) explain(verb string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("ladder: %s exchange %s: %w", verb, m, session.Explain(err))
}
