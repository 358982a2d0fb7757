// Package deadline puts a timeout on each call to a server, with an error that the ladder command
// can recognize.
package deadline

import (
	"context"
	"time"
)

// An Error means that a server has not answered in time. Its value is the timeout.
type Error time.Duration

func (e Error) Error() string { return "no answer within " + time.Duration(e).String() }

// Within returns a context that ends after limit, with an [Error] as its cause.
func Within(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, limit, Error(limit))
}

type callLimitKey struct{}

// PerCall returns a context that carries a timeout for each single call to the broker, not for the
// whole operation. A limit of 0 means no timeout.
func PerCall(ctx context.Context, limit time.Duration) context.Context {
	return context.WithValue(ctx, callLimitKey{}, limit)
}

// Detach returns a context for work that must finish. The new context does not end with ctx, and
// carries no [PerCall] timeout.
func Detach(ctx context.Context) context.Context { return PerCall(context.WithoutCancel(ctx), 0) }

// Limit returns the timeout that [PerCall] has stored in ctx, or 0 if there is none.
func Limit(ctx context.Context) time.Duration {
	limit, _ := ctx.Value(callLimitKey{}).(time.Duration)
	return limit
}

// ForCall returns the context for one call. It applies the timeout from [PerCall], if any.
func ForCall(ctx context.Context) (context.Context, context.CancelFunc) {
	if limit := Limit(ctx); limit > 0 {
		return Within(ctx, limit)
	}
	return ctx, func() {}
}

type budgetKey struct{}

type budget struct {
	end     time.Time
	restart func() (context.Context, context.CancelFunc)
}

// WithBudget is like [Within], for a caller that prefers a partial result to an error. Steps that
// the operation can do without then give up early; see [Remaining].
func WithBudget(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	b := budget{
		end:     time.Now().Add(limit),
		restart: func() (context.Context, context.CancelFunc) { return WithBudget(ctx, limit) },
	}
	return Within(context.WithValue(ctx, budgetKey{}, b), limit)
}

// Restart repeats the call of [WithBudget] that has made ctx, so the new context has the whole time
// again, even if ctx has run out of it. Values and cancellations that were added to ctx after that
// call are lost. If ctx has no budget, Restart returns it unchanged.
func Restart(ctx context.Context) (context.Context, context.CancelFunc) {
	if b, ok := ctx.Value(budgetKey{}).(budget); ok {
		return b.restart()
	}
	return ctx, func() {}
}

// Remaining returns the rest of the time from [WithBudget], or a year if ctx has no budget.
func Remaining(ctx context.Context) time.Duration {
	if b, ok := ctx.Value(budgetKey{}).(budget); ok {
		return max(0, time.Until(b.end).Round(10*time.Millisecond))
	}
	return 365 * 24 * time.Hour
}
