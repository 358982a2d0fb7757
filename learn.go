package ladder

import (
	"context"
	"errors"
	"maps"
	"strconv"
	"strings"
	"unicode"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/session"
)

// queueFacts are what AMQP reveals about a queue that others may have declared.
type queueFacts struct {
	arguments amqp.Table // nil if unknown
	// temporary is true if the queue is known to be auto-delete, to expire, or not to be durable.
	temporary bool
}

// learn returns the facts of the consumer's queue. A passive consumer learns nothing.
func (c *Consumer) learn(ctx context.Context, on *session.Session) queueFacts {
	if c.config.Passive {
		return queueFacts{}
	}
	facts, mute := queueFacts{}, c.mute.Load()
	if !mute {
		facts, mute = learnQueue(ctx, on, c.config.Queue, maps.Clone(c.config.QueueArguments))
		c.mute.Store(mute)
	}
	if facts.arguments == nil && c.config.QueueArguments["x-expires"] != nil {
		facts.temporary = true
	}
	return facts
}

// learnQueue returns the facts of a queue. arguments is the first guess, which it modifies.
// mute is true if the broker does not tell.
//
// AMQP has no call for this. But RabbitMQ refuses a declaration with other arguments, and its error
// names the first one that differs, with its value.
func learnQueue(ctx context.Context, on *session.Session, queue string, arguments map[string]any) (facts queueFacts, mute bool) {
	// RabbitMQ 4.3.6 closes the connection if it has to cut a character in two to shorten its error.
	if !isASCII(queue) {
		return facts, false
	}
	for range 32 { // a queue has fewer arguments
		arguments[onlyForStreams] = true
		err := on.Do(ctx, func(ch *amqp.Channel) error {
			return declareQueue(ch, Queue{Name: queue, Arguments: arguments})
		})
		delete(arguments, onlyForStreams)
		if err == nil {
			return queueFacts{arguments: arguments, temporary: arguments["x-expires"] != nil}, false
		}
		differs, ok := errors.AsType[*TopologyMismatchError](err)
		switch {
		case !ok:
			return facts, true // whatever it was, the consumer can do without
		case differs.Got == "" || !strings.HasPrefix(differs.Argument, "x-"):
			return queueFacts{temporary: differs.Argument == "auto_delete" || differs.Argument == "durable"}, false
		case differs.Argument == "x-queue-type":
			arguments = map[string]any{} // the other arguments may be invalid for this type
		}
		if differs.Got == "none" {
			delete(arguments, differs.Argument)
		} else {
			arguments[differs.Argument] = argumentOf(differs)
		}
	}
	return facts, false
}

func isASCII(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r > unicode.MaxASCII })
}

// onlyForStreams is an argument that RabbitMQ does not compare if the queue exists. If it does not,
// its value is invalid, and so learning never creates a queue.
const onlyForStreams = "x-max-age"

// argumentOf returns the value on the broker with its type. Got shows an empty text as two
// quotation marks.
func argumentOf(differs *TopologyMismatchError) any {
	number, err := strconv.ParseInt(differs.Got, 10, 64)
	switch {
	case strings.HasPrefix(differs.Argument, "x-dead-letter-"): // text, even if it looks like a number
		return strings.TrimPrefix(differs.Got, `""`)
	case err == nil:
		return number
	case differs.Argument == singleActive:
		return differs.Got == "true"
	}
	return differs.Got
}
