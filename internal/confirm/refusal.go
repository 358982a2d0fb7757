package confirm

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/session"
)

// asPublishRefusal returns the broker's error if it closed a channel or the connection because of a
// publish. If the reason was the broker itself or the network, it returns nil.
func asPublishRefusal(reason error) *amqp.Error {
	e, ok := errors.AsType[*amqp.Error](reason)
	if !ok || !e.Server {
		return nil
	}
	switch e.Code {
	case amqp.AccessRefused, amqp.NotFound, amqp.PreconditionFailed, amqp.ContentTooLarge,
		amqp.FrameError, amqp.SyntaxError, amqp.UnexpectedFrame, amqp.NotImplemented, amqp.InternalError:
		return e
	}
	return nil
}

// topicRefusedPattern matches RabbitMQ's error for a missing topic permission, and finds the routing key. The key
// can contain quotes.
var topicRefusedPattern = regexp.MustCompile(`(?s)^ACCESS_REFUSED - (?:\w+ )?access to topic '(.*)' in exchange '`)

// maxReasonBytes is the length in bytes to which RabbitMQ truncates its reasons.
const maxReasonBytes = 255

// mentionsKey reports whether a refusal names this routing key, and so is certainly about messages with
// it.
func mentionsKey(refused *amqp.Error, key string) bool {
	if refused == nil {
		return false
	}
	found := topicRefusedPattern.FindStringSubmatch(refused.Reason)
	return len(found) == 2 && found[1] == key
}

// mayConcernKey reports whether a refusal can be about messages with this routing key.
func mayConcernKey(refused *amqp.Error, key string) bool {
	return mentionsKey(refused, key) || len(refused.Reason) >= maxReasonBytes || !topicRefusedPattern.MatchString(refused.Reason)
}

// tooLargePattern is RabbitMQ's reason for closing a channel over the size of a body.
var tooLargePattern = regexp.MustCompile(`^PRECONDITION_FAILED - message size \d+ is larger than (?:configured )?max size (\d+)`)

// knownLimits are what earlier refusals say about later messages.
type knownLimits struct {
	// maxSize is the broker's max_message_size in bytes, or 0 until a refusal reveals it.
	maxSize atomic.Int64

	// refusedDestinations has the destinations for which the broker has refused a message.
	refusedDestinations session.ExpiringSet
}

// recordMaxSize stores the broker's max_message_size if that was the reason for a refusal. Then exactly
// the larger ones of the messages in flight are to blame.
func (l *knownLimits) recordMaxSize(refused *amqp.Error) bool {
	found := tooLargePattern.FindStringSubmatch(refused.Reason)
	if found == nil {
		return false
	}
	limit, err := strconv.ParseInt(found[1], 10, 64)
	if err != nil {
		return false
	}
	l.maxSize.Store(limit)
	return true
}

// checkSize rejects a message that exceeds the known max_message_size.
func (l *knownLimits) checkSize(m *Message) error {
	if limit := l.maxSize.Load(); limit > 0 && int64(len(m.Publishing.Body)) > limit {
		return fmt.Errorf("%w: the body has %d bytes, the broker's max_message_size is %d", ErrMessageTooLarge, len(m.Publishing.Body), limit)
	}
	return nil
}

func (l *knownLimits) recordRefused(destination string) {
	l.refusedDestinations.Add(10*time.Second, destination)
}

// wasRefused reports whether the broker recently refused a message to a destination.
func (l *knownLimits) wasRefused(destination string) bool {
	return l.refusedDestinations.Has(destination)
}
