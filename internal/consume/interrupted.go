package consume

import (
	"context"
	"errors"
)

// Interrupted reports whether a handler that returned err was cut short: either the Handling
// context has ended, or a shutdown has begun and err wraps Running's error or its cause.
//
// A custom cause excuses only a first delivery. The handler itself may have ended Running with its
// error, and one bad message would then stop every start of the service.
func (contexts Lifetimes) Interrupted(err error, redelivered bool) (yes bool) {
	defer func() { _ = recover() }() // an error's methods can panic
	running := contexts.Running
	switch {
	case contexts.Handling.Err() != nil:
		return true
	case running.Err() == nil:
		return false
	case errors.Is(err, running.Err()):
		return true
	case errors.Is(err, context.Cause(running)):
		return !redelivered || wasSignalled(running)
	default:
		return false
	}
}

type signalledKey struct{}

// WithSignal returns a context whose shutdown counts as caused by a signal once signalled has
// ended, even if the program then cancels ctx with a cause of its own.
func WithSignal(ctx, signalled context.Context) context.Context {
	return context.WithValue(ctx, signalledKey{}, signalled)
}

// wasSignalled reports whether the context that was given to WithSignal has ended.
func wasSignalled(running context.Context) bool {
	signalled, ok := running.Value(signalledKey{}).(context.Context)
	return ok && signalled.Err() != nil
}
