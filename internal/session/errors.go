package session

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"
)

// Package ladder exports these under its own names, and documents them there.
var (
	ErrNotConnected  = errors.New("ladder: not connected")
	ErrAccessRefused = errors.New("ladder: access refused by the broker")
	ErrMissing       = errors.New("ladder: object missing on the broker")
	ErrClosed        = errors.New("ladder: closed")
)

// Explain adds ErrAccessRefused or ErrMissing to an error of the broker with that meaning.
func Explain(err error) error {
	refused, ok := errors.AsType[*amqp.Error](err)
	if !ok {
		return err
	}
	switch {
	case refused.Code == amqp.AccessRefused || refused.Code == amqp.NotAllowed:
		return withSentinel(ErrAccessRefused, err)
	case refused.Code == amqp.NotFound && !NodeDown(refused):
		return withSentinel(ErrMissing, err)
	}
	return err
}

// withSentinel adds a sentinel to an error, unless the error already wraps it.
func withSentinel(sentinel, err error) error {
	if errors.Is(err, sentinel) {
		return err
	}
	return fmt.Errorf("%w: %w", sentinel, err)
}

// NotConnected adds ErrNotConnected to the reason why there is no session, which can be nil.
func NotConnected(reason error) error {
	if reason == nil {
		return ErrNotConnected
	}
	return withSentinel(ErrNotConnected, reason)
}

// The broker's texts contain names of queues, virtual hosts and users, which can contain any words.
// These expressions match only the parts that cannot be names.
var (
	// queueUnreachablePattern matches RabbitMQ's reasons for not finding a queue that exists. If the queue is
	// missing, the text begins with "no queue".
	queueUnreachablePattern = regexp.MustCompile(`^NOT_FOUND - (?:home node|failed to perform operation on|queue) `)

	// overLimitPattern matches the refusal of a connection or channel because there are too many. RabbitMQ
	// truncates a text to 255 bytes, with dots at the end. If the virtual host is missing, the text
	// begins with "vhost".
	overLimitPattern = regexp.MustCompile(`(?s)^NOT_ALLOWED - (?:access|connection|number) .*(?:limit (?:of )?(?:\(\d+\)|\d+)(?: is reached)?|\.\.\.)$`)
)

// NodeDown reports whether the broker did not find a queue although it exists, for example because
// the node that holds it is down.
func NodeDown(refused *amqp.Error) bool {
	return refused.Code == amqp.NotFound && queueUnreachablePattern.MatchString(refused.Reason)
}

// errNoAnswer is the reason for dropping a session when the broker does not answer a call.
var errNoAnswer = errors.New("no answer from the broker")

// Harmful reports whether a call or a consumer failed for a reason that ends its session, and would
// end the next one too. Either the broker closes the connection or does not answer because of a
// queue, or amqp091-go cannot read a message. It also returns true if the session has no channel
// left.
func Harmful(err error) bool {
	if errors.Is(err, errNoAnswer) || errors.Is(err, amqp.ErrChannelMax) {
		return true
	}
	e, ok := errors.AsType[*amqp.Error](err)
	if ok && e.Server {
		return !e.Recover && e.Code != amqp.ConnectionForced && !overLimitPattern.MatchString(e.Reason)
	}
	return ok && (strings.Contains(e.Reason, amqp.ErrSyntax.Reason) || strings.Contains(e.Reason, amqp.ErrFrameTooLarge.Reason))
}

// Refused reports whether the broker refused something for a reason that does not go away by
// itself: the credentials, the virtual host, a permission, or an object that is missing or has
// other arguments. It returns false for a connection limit and for a node that is down. If several
// URLs were dialed, all must have refused.
func Refused(err error) bool {
	if dial, ok := errors.AsType[*dialError](err); ok {
		return !slices.ContainsFunc(dial.errs, func(err error) bool { return !Refused(err) })
	}
	refused, ok := errors.AsType[*amqp.Error](err)
	if !ok {
		return false
	}
	switch refused.Code {
	case amqp.AccessRefused, amqp.PreconditionFailed:
		return true
	case amqp.NotFound:
		return !NodeDown(refused)
	case amqp.NotAllowed:
		return !overLimitPattern.MatchString(refused.Reason)
	}
	return false
}
