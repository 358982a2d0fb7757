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

// learnArguments returns the arguments of the consumer's queue, which others may have declared. It
// returns nil if it cannot find out, for example because the consumer is passive.
//
// AMQP has no call for this. But RabbitMQ refuses a declaration with other arguments, and its error
// names the first one that differs, with its value.
func (c *Consumer) learnArguments(ctx context.Context, on *session.Session) amqp.Table {
	// RabbitMQ 4.3.6 closes the connection if it has to cut a character in two to shorten its error.
	if c.config.Passive || !isASCII(c.config.Queue) || c.mute.Load() {
		return nil
	}
	arguments := maps.Clone(c.config.QueueArguments)
	for range 32 { // a queue has fewer arguments
		arguments[onlyForStreams] = true
		err := on.Do(ctx, func(ch *amqp.Channel) error {
			return declareQueue(ch, Queue{Name: c.config.Queue, Arguments: arguments})
		})
		delete(arguments, onlyForStreams)
		if err == nil {
			return arguments
		}
		differs, ok := errors.AsType[*TopologyMismatchError](err)
		switch {
		case !ok:
			c.mute.Store(true) // whatever it was, the consumer can do without
			return nil
		case differs.Got == "" || !strings.HasPrefix(differs.Argument, "x-"):
			return nil
		case differs.Argument == "x-queue-type":
			arguments = map[string]any{} // the other arguments may be invalid for this type
		}
		if differs.Got == "none" {
			delete(arguments, differs.Argument)
		} else {
			arguments[differs.Argument] = argumentOf(differs)
		}
	}
	return nil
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
