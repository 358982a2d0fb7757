package declare

import (
	"context"
	"maps"
	"strconv"
	"strings"
	"unicode"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/session"
)

// Facts are what AMQP reveals about a queue that others may have declared.
type Facts struct {
	Arguments amqp.Table // nil if unknown
	// Temporary is true if the queue is known to be auto-delete, to expire, or not to be durable.
	Temporary bool
	// Classic is true if the queue is known to be a classic one.
	Classic bool
}

// SingleActive is the argument of a queue that has one active consumer at a time.
const SingleActive = "x-single-active-consumer"

// Learn returns the facts of a queue. arguments is the first guess, which it modifies.
// mute is true if the broker does not tell.
//
// AMQP has no call for this. But RabbitMQ refuses a declaration with other arguments, and its error
// names the first one that differs, with its value.
func Learn(ctx context.Context, on *session.Session, queue string, arguments map[string]any) (facts Facts, mute bool) {
	// RabbitMQ 4.3.6 closes the connection if it has to cut a character in two to shorten its error.
	if !isASCII(queue) {
		return facts, false
	}
	var life lifetime
	for range 32 { // a queue has fewer arguments
		err := on.Do(ctx, func(ch *amqp.Channel) error { return compare(ch, queue, arguments, life) })
		if err == nil {
			return Facts{
				Arguments: arguments, Temporary: facts.Temporary || arguments["x-expires"] != nil, Classic: arguments["x-queue-type"] != "quorum",
			}, false
		}
		argument, _, got, ok := Difference(err)
		switch {
		case !ok:
			return facts, true // whatever it was, the consumer can do without
		case argument == "durable":
			life.transient, facts.Temporary = true, true
			continue
		case argument == "auto_delete":
			life.autoDelete, facts.Temporary = true, true
			continue
		case got == "" || !strings.HasPrefix(argument, "x-"):
			return facts, false
		case argument == "x-queue-type":
			arguments = map[string]any{} // the other arguments may be invalid for this type
		}
		if got == "none" {
			delete(arguments, argument)
		} else {
			arguments[argument] = valueOf(argument, got)
		}
	}
	return facts, false
}

// compare declares a queue in a way that cannot create it.
func compare(ch *amqp.Channel, queue string, arguments map[string]any, life lifetime) error {
	invalid := map[string]any{}
	maps.Copy(invalid, arguments)
	invalid[onlyForStreams] = true
	return declareQueue(ch, queue, invalid, life)
}

func isASCII(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r > unicode.MaxASCII })
}

// onlyForStreams is an argument that RabbitMQ does not compare if the queue exists. If it does not,
// its value is invalid, and so learning never creates a queue.
const onlyForStreams = "x-max-age"

// valueOf returns the value on the broker with its type. got shows an empty text as two quotation
// marks.
func valueOf(argument, got string) any {
	number, err := strconv.ParseInt(got, 10, 64)
	switch {
	case strings.HasPrefix(argument, "x-dead-letter-"): // text, even if it looks like a number
		return strings.TrimPrefix(got, `""`)
	case err == nil:
		return number
	case argument == SingleActive:
		return got == "true"
	}
	return got
}
