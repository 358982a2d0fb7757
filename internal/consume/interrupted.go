package consume

import (
	"context"
	"errors"
	"reflect"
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

// wasSignalled reports whether a signal has ended running, which must have ended.
func wasSignalled(running context.Context) bool {
	if signalled, ok := running.Value(signalledKey{}).(context.Context); ok && signalled.Err() != nil {
		return true
	}
	// In the first releases of Go 1.26, the cause that signal.NotifyContext sets does not match
	// context.Canceled, and its type is unexported.
	return reflect.TypeOf(context.Cause(running)).PkgPath() == "os/signal"
}
