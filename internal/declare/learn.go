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
func Learn(ctx context.Context, on *session.Session, queue string, arguments map[string]any) (info Facts, undisclosed bool) {
	if !isASCII(queue) {
		return info, false
	}
	g := guess{arguments: arguments}
	return g.discover(ctx, on, queue, on.Pipeline(ctx, g.compareRequest(queue)))
}

// A guess is what a queue may have been declared with.
type guess struct {
	arguments             map[string]any
	transient, autoDelete bool
}

// discover corrects the guess until the broker accepts it. answer is its answer to the guess so far.
func (g *guess) discover(ctx context.Context, on *session.Session, queue string, reply error) (_ Facts, undisclosed bool) {
	// RabbitMQ 4.3.6 closes the connection if it has to cut a character in two to shorten its error.
	if !isASCII(queue) {
		return Facts{}, false
	}
	reported := map[string]any{} // the values that the broker has named
	for range 32 {               // a queue has fewer arguments
		if reply == nil {
			return g.queueInfo(), false
		}
		argument, _, got, ok := Difference(reply)
		if undisclosed = !ok; undisclosed || !g.correct(argument, got, reported) {
			break // whatever it was, the consumer can do without
		}
		reply = on.Pipeline(ctx, g.compareRequest(queue))
	}
	return Facts{Temporary: g.transient || g.autoDelete}, undisclosed
}

// correct takes the broker's value of an argument or property. It returns false if that is of no use.
func (g *guess) correct(argument, got string, reported map[string]any) bool {
	switch {
	case argument == "durable":
		g.transient = !g.transient
	case argument == "auto_delete":
		g.autoDelete = !g.autoDelete
	case got == "" || !strings.HasPrefix(argument, "x-") || argument == "x-queue-type" && got == "stream":
		return false
	default:
		if argument == "x-queue-type" {
			g.arguments = maps.Clone(reported) // the other arguments may be invalid for this type
		}
		if got == "none" {
			delete(g.arguments, argument)
		} else {
			reported[argument] = parseArgumentValue(argument, got)
			g.arguments[argument] = reported[argument]
		}
	}
	return true
}

// queueInfo returns those of a queue for which the guess is right.
func (g *guess) queueInfo() Facts {
	return Facts{Arguments: g.arguments, Temporary: g.temporary(), Classic: g.arguments["x-queue-type"] != "quorum"}
}

func (g *guess) temporary() bool {
	return g.transient || g.autoDelete || g.arguments["x-expires"] != nil
}

// declareRequest returns the request that declares a queue.
func (g *guess) declareRequest(queue string) session.Request {
	return func(ch *amqp.Channel, noWait bool) error {
		_, err := ch.QueueDeclare(queue, !g.transient, g.autoDelete, false, noWait, g.arguments)
		return err
	}
}

// compareRequest returns a declaration that cannot create the queue.
func (g *guess) compareRequest(queue string) session.Request {
	invalid := *g
	invalid.arguments = map[string]any{}
	maps.Copy(invalid.arguments, g.arguments)
	invalid.arguments[noCreateArgument] = true
	return invalid.declareRequest(queue)
}

func isASCII(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r > unicode.MaxASCII })
}

// noCreateArgument is an argument that RabbitMQ does not compare if the queue exists. If it does not,
// its value is invalid, and so learning never creates a queue.
const noCreateArgument = "x-max-age"

// parseArgumentValue returns the value on the broker with its type. got shows an empty text as two quotation
// marks.
func parseArgumentValue(argument, got string) any {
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
