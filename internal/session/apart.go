package session

import (
	"context"
	"errors"
	"strings"
	"unicode"

	amqp "github.com/rabbitmq/amqp091-go"
)

// ErrRefusalLost means that the broker has closed the connection with an internal error, probably
// because it failed to encode its refusal of a call; see [Session.DoForQueue].
var ErrGarbled = errors.New("the broker could not send its refusal")

// DoForQueue is like Do, for a call that names a queue and that the broker may refuse. RabbitMQ
// truncates long error texts, and 4.3.6 closes the whole connection if the cut splits a UTF-8
// character. If the queue's name is long and not ASCII, f therefore runs on a temporary connection.
func (s *Session) DoForQueue(ctx context.Context, queue string, f func(*amqp.Channel) error) error {
	return s.isolateIfUnsafeName(ctx, queue, func(on *Session) error { return on.Do(ctx, f) })
}

// PipelineForQueue is like Pipeline, but uses a temporary connection when DoForQueue would.
func (s *Session) PipelineForQueue(ctx context.Context, queue string, request Request) error {
	return s.isolateIfUnsafeName(ctx, queue, func(on *Session) error { return on.Pipeline(ctx, request) })
}

// isolateIfUnsafeName calls f with s, or with a temporary session if an error text with the queue's
// name could be truncated inside a character.
func (s *Session) isolateIfUnsafeName(ctx context.Context, queue string, f func(*Session) error) error {
	const maxSafeBytes = 160 // an error text has up to 255 bytes, and up to 80 precede the name
	if len(queue) <= maxSafeBytes || !strings.ContainsFunc(queue, func(r rune) bool { return r > unicode.MaxASCII }) {
		return f(s)
	}
	separate, _, err := connect(ctx, s.config, "", 0, s.logger, Events{})
	if err != nil { // for example at a connection limit
		return f(s)
	}
	defer func() { _ = separate.Close(ctx) }()
	err = f(separate)
	if closed, ok := errors.AsType[*amqp.Error](err); ok && closed.Code == amqp.InternalError {
		return withSentinel(ErrGarbled, err)
	}
	return err
}
