package session

import (
	"context"
	"errors"

	amqp "github.com/rabbitmq/amqp091-go"
)

// A Request is a call that does not change the state of its channel, such as a declaration or a
// binding. Its only result is whether the broker refuses it.
type Request func(ch *amqp.Channel, noWait bool) error

// Pipeline sends several requests in one round trip. The broker handles them in order. If it
// refuses a request, it ignores the rest, and only the text of its error shows which request
// failed.
//
// Otherwise Pipeline is like Do, but it leaves its channel open for reuse.
func (s *Session) Pipeline(ctx context.Context, requests ...Request) error {
	return s.Try(ctx, func(s *Session) error { return s.pipeline(ctx, requests) })
}

// PipelineBestEffort is like Pipeline, but never drops the session or retries with a new login.
func (s *Session) PipelineBestEffort(ctx context.Context, requests ...Request) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	return s.pipeline(context.WithoutCancel(ctx), requests)
}

func (s *Session) pipeline(ctx context.Context, requests []Request) error {
	return s.withChannel(ctx, func(ch *pooledChannel) error {
		for i, request := range requests {
			if err := request(ch.Channel, i < len(requests)-1); err != nil {
				_ = ch.Close() // most errors have already closed the channel
				return ch.closeReasonOr(err)
			}
		}
		s.putIdleChannel(ch)
		return nil
	})
}

// ChannelRefused reports whether the broker has refused a call, and has closed only its channel.
func ChannelRefused(err error) bool {
	e, ok := errors.AsType[*amqp.Error](err)
	return ok && e.Server && e.Recover
}
