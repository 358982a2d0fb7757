package session

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"
)

// Package ladder exports these errors under its own names, and documents them there.
var (
	ErrNotConnected  = errors.New("ladder: not connected")
	ErrAccessRefused = errors.New("ladder: access refused by the broker")
	ErrMissing       = errors.New("ladder: object missing on the broker")
	ErrClosed        = errors.New("ladder: closed")
)

// Explain adds ErrAccessRefused to a broker's error that denies access, and ErrMissing to an error
// about a missing object. It also adds ErrQueueLimit, and returns other errors unchanged.
func Explain(err error) error {
	refused, ok := errors.AsType[*amqp.Error](err)
	if !ok || tokenRefusedPattern.MatchString(refused.Reason) {
		return err
	}
	switch {
	case refused.Code == amqp.AccessRefused || refused.Code == amqp.NotAllowed:
		return withSentinel(ErrAccessRefused, err)
	case refused.Code == amqp.NotFound && !NodeDown(refused):
		return withSentinel(ErrMissing, err)
	case strings.Contains(refused.Reason, "queue limit") && !errors.Is(err, ErrQueueLimit):
		return fmt.Errorf("%w; %w", err, ErrQueueLimit)
	}
	return err
}

// limitReachedPattern matches the broker's errors for its limits on queues, exchanges and
// connections.
var limitReachedPattern = regexp.MustCompile(`limit .*is reached`)

// AtLimit reports whether the broker has refused a queue, an exchange or a connection because of a
// limit on their number.
func AtLimit(err error) bool { return err != nil && limitReachedPattern.MatchString(err.Error()) }

// ErrQueueLimit is wrapped if the virtual host or the cluster may have no more queues.
var ErrQueueLimit = errors.New("raise that limit or delete unused queues (a ladder needs one queue for each of its levels)")

func withSentinel(sentinel, err error) error {
	if errors.Is(err, sentinel) {
		return err
	}
	return fmt.Errorf("%w: %w", sentinel, err)
}

// NotConnected returns an error that wraps ErrNotConnected and the reason, which can be nil.
func NotConnected(reason error) error {
	if reason == nil {
		return ErrNotConnected
	}
	return withSentinel(ErrNotConnected, reason)
}

// The broker's error texts include the names of queues, virtual hosts and users, and a name can
// contain any words. These patterns therefore rely only on the fixed parts of a text.
var (
	// queueUnreachablePattern matches RabbitMQ's NOT_FOUND errors for a queue that exists but
	// cannot be reached. The error for a missing queue begins with "no queue", and does not match.
	queueUnreachablePattern = regexp.MustCompile(`^NOT_FOUND - (?:home node|failed to perform operation on|queue) `)

	// overLimitPattern matches the errors for too many connections or channels, even if RabbitMQ
	// has truncated them to 255 bytes that end in "...". The error for a missing virtual host
	// begins with "vhost", and does not match.
	overLimitPattern = regexp.MustCompile(`(?s)^NOT_ALLOWED - (?:access|connection|number) .*(?:limit (?:of )?(?:\(\d+\)|\d+)(?: is reached)?|\.\.\.)$`)

	// tokenRefusedPattern matches the errors with which RabbitMQ closes a connection whose new
	// token it refuses. They say nothing about the interrupted calls, or about the next login.
	tokenRefusedPattern = regexp.MustCompile(`^NOT_ALLOWED - (?:New secret was refused|Secret update failed)`)
)

// NodeDown reports whether the broker answered NOT_FOUND for a queue that exists, for example
// because the queue's node is down.
func NodeDown(refused *amqp.Error) bool {
	return refused.Code == amqp.NotFound && queueUnreachablePattern.MatchString(refused.Reason)
}

// HomeNodeDown reports whether err is Mnesia's refusal of a call about a queue whose node is down.
func HomeNodeDown(err error) bool {
	refused, ok := errors.AsType[*amqp.Error](err)
	return ok && strings.HasPrefix(refused.Reason, "NOT_FOUND - home node ")
}

// errNoAnswer is the reason for dropping a session when the broker does not answer a call.
var errNoAnswer = errors.New("no answer from the broker")

// BreaksSession reports whether a call or a consumer failed for a reason that ends its session, and
// would end the next session too. That happens if a queue makes the broker close the connection or
// stop answering, or if amqp091-go cannot read a message. BreaksSession also returns true if the
// session has no channel left.
func BreaksSession(err error) bool {
	if errors.Is(err, errNoAnswer) || errors.Is(err, amqp.ErrChannelMax) {
		return true
	}
	e, ok := errors.AsType[*amqp.Error](err)
	switch {
	case !ok:
		return false
	case !e.Server:
		return strings.Contains(e.Reason, amqp.ErrSyntax.Reason) || strings.Contains(e.Reason, amqp.ErrFrameTooLarge.Reason)
	case e.Recover || e.Code == amqp.ConnectionForced:
		return false
	}
	return !overLimitPattern.MatchString(e.Reason) && !tokenRefusedPattern.MatchString(e.Reason)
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
	if !ok || tokenRefusedPattern.MatchString(refused.Reason) {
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

// ChannelRefused reports whether the broker has refused a call, and has closed only the channel.
func ChannelRefused(err error) bool {
	e, ok := errors.AsType[*amqp.Error](err)
	return ok && e.Server && e.Recover
}
