package middleware

import (
	"context"
	"time"

	"github.com/rabbitladder/ladder"
)

const maxWait = time.Second

// AwaitDue is a middleware that calls the handler only when the message is due by this machine's
// clock. Messages can be early because Celery rounds delays down to whole seconds
// ([ladder.Celery]), or because clocks differ.
//
// AwaitDue waits for up to a second, which counts against HandlerTimeout. If a message is more than
// a second early, AwaitDue returns [ladder.RetryAfter], which delays the message again without
// using up an attempt.
//
// The due time comes from the publisher's clock. If that clock runs ahead, AwaitDue makes messages
// late. Do not use AwaitDue in that case if messages must be on time by the broker's clock.
func AwaitDue(handler ladder.Handler) ladder.Handler {
	return func(ctx context.Context, d *ladder.Delivery) error {
		rest := time.Until(d.NotBefore)
		switch {
		case d.NotBefore.IsZero() || rest <= 0:
			return handler(ctx, d)
		case rest > maxWait:
			return ladder.RetryAfter(rest)
		}
		select {
		case <-time.After(rest):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		d.Lateness = time.Since(d.NotBefore)
		return handler(ctx, d)
	}
}
