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

// asPublishRefusal returns the broker's error if the broker closed a channel or the connection
// because of a publish. It returns nil for other causes, such as a shutdown or a network failure.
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

// topicRefusedPattern matches RabbitMQ's error for a missing topic permission, and captures the
// routing key. The key can contain quotes.
var topicRefusedPattern = regexp.MustCompile(`(?s)^ACCESS_REFUSED - (?:\w+ )?access to topic '(.*)' in exchange '`)

// topicRefusedPrefix is like topicRefusedPattern, but also matches a text that was truncated.
var topicRefusedPrefix = regexp.MustCompile(`^ACCESS_REFUSED - (?:\w+ )?access to topic '`)

// RefusesTopic reports whether err says that a topic permission forbids one of a message's keys.
func RefusesTopic(err error) bool {
	refused := asPublishRefusal(err)
	return refused != nil && topicRefusedPrefix.MatchString(refused.Reason)
}

// maxReasonBytes is the length to which RabbitMQ truncates its error texts.
const maxReasonBytes = 255

// mentionsKey reports whether the refusal is about the topic permission for this routing key.
func mentionsKey(refused *amqp.Error, key string) bool {
	if refused == nil {
		return false
	}
	found := topicRefusedPattern.FindStringSubmatch(refused.Reason)
	return len(found) == 2 && found[1] == key
}

func mayConcernKey(refused *amqp.Error, key string) bool {
	return mentionsKey(refused, key) || len(refused.Reason) >= maxReasonBytes || !topicRefusedPattern.MatchString(refused.Reason)
}

// tooLargePattern matches RabbitMQ's error for an oversized body, and captures the limit.
var tooLargePattern = regexp.MustCompile(`^PRECONDITION_FAILED - message size \d+ is larger than (?:configured )?max size (\d+)`)

// knownLimits records the limits that the broker has revealed by refusing messages, so that later
// messages do not close a shared channel for the same reason.
type knownLimits struct {
	// maxSize is the broker's max_message_size in bytes, or 0 until a refusal reveals it.
	maxSize atomic.Int64

	refusedDestinations session.ExpiringSet
}

// recordMaxSize reports whether the broker has refused a message for its size. If so, it stores the
// max_message_size that the error names.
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

func (l *knownLimits) checkSize(m *Message) error {
	if limit := l.maxSize.Load(); limit > 0 && int64(len(m.Publishing.Body)) > limit {
		return fmt.Errorf("%w: the body has %d bytes, the broker's max_message_size is %d", ErrMessageTooLarge, len(m.Publishing.Body), limit)
	}
	return nil
}

func (l *knownLimits) recordRefused(destination string) {
	l.refusedDestinations.Add(10*time.Second, destination)
}

func (l *knownLimits) wasRefused(destination string) bool {
	return l.refusedDestinations.Has(destination)
}
