package session

import (
	"context"
	"errors"
	"strings"
	"unicode"

	amqp "github.com/rabbitmq/amqp091-go"
)

// ErrGarbled is wrapped when the broker has closed the connection, probably instead of refusing a
// call; see [Session.DoForQueue].
var ErrGarbled = errors.New("the broker could not send its refusal")

// DoForQueue is Do for a call about a queue that the broker may refuse. RabbitMQ 4.3.6 closes the
// connection if it has to cut a character in two to shorten its refusal. If the name is long enough
// for that and not ASCII, f therefore gets another connection.
func (s *Session) DoForQueue(ctx context.Context, queue string, f func(*amqp.Channel) error) error {
	return s.isolateIfUnsafeName(ctx, queue, func(on *Session) error { return on.Do(ctx, f) })
}

// PipelineForQueue is to Ask what DoForQueue is to Do.
func (s *Session) PipelineForQueue(ctx context.Context, queue string, request Request) error {
	return s.isolateIfUnsafeName(ctx, queue, func(on *Session) error { return on.Pipeline(ctx, request) })
}

func (s *Session) isolateIfUnsafeName(ctx context.Context, queue string, f func(*Session) error) error {
	const maxSafeBytes = 160 // a refusal has 255 bytes, and up to 80 come before the name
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
