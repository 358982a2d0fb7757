// Package declare declares, examines and deletes queues and exchanges. It knows nothing of a
// ladder's topology: callers pass the names and arguments.
package declare

import (
	"context"
	"fmt"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/session"
)

// A Step is a call to the broker, with a name for its error.
type Step struct {
	name string
	call func() error
}

// NewStep returns a step. The name says what the call does, such as "declare queue mailer".
func NewStep(name string, call func() error) Step { return Step{name, call} }

// Run makes the calls one after another, up to the first error or the end of ctx.
func Run(ctx context.Context, steps []Step) error {
	return await.Call(ctx, func() error { return RunToEnd(ctx, steps) })
}

// RunToEnd is like Run, but waits for the running call even if ctx ends, so that the caller can
// safely close the channel afterwards.
func RunToEnd(ctx context.Context, steps []Step) error {
	for _, s := range steps {
		if err := ctx.Err(); err != nil {
			return WrapError(s.name, err)
		}
		if err := s.call(); err != nil {
			return WrapError(s.name, err)
		}
	}
	return nil
}

// Batch sends requests in one round trip. If the broker refuses a request, Batch calls oneByOne.
// That function must repeat the requests separately, and return an error that names the refused
// queue or exchange. Batch wraps any other error with WrapError.
func Batch(ctx context.Context, on session.Caller, operation string, requests []session.Request, oneByOne func() error) error {
	err := on.Pipeline(ctx, requests...)
	if session.ChannelRefused(err) {
		return oneByOne()
	}
	return WrapError(operation, err)
}

// WrapError prefixes a non-nil err with the operation that failed, such as "bind queue mailer".
func WrapError(operation string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("ladder: %s: %w", operation, session.Explain(err))
}

// BindRequest returns the request that binds a queue.
func BindRequest(exchange, key, queue string) session.Request {
	return func(ch *amqp.Channel, noWait bool) error { return ch.QueueBind(queue, key, exchange, noWait, nil) }
}

// ExchangeExistsRequest returns a request that fails if an exchange is missing.
func ExchangeExistsRequest(name string) session.Request {
	return func(ch *amqp.Channel, noWait bool) error {
		return ch.ExchangeDeclarePassive(name, "fanout", true, false, false, noWait, nil) // the broker compares only the name
	}
}
