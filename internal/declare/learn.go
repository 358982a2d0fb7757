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
	if !isASCII(queue) {
		return facts, false
	}
	g := guess{arguments: arguments}
	return g.learn(ctx, on, queue, on.Pipeline(ctx, g.comparison(queue)))
}

// A guess is what a queue may have been declared with.
type guess struct {
	arguments             map[string]any
	transient, autoDelete bool
}

// learn corrects the guess until the broker accepts it. answer is its answer to the guess so far.
func (g *guess) learn(ctx context.Context, on *session.Session, queue string, answer error) (_ Facts, mute bool) {
	// RabbitMQ 4.3.6 closes the connection if it has to cut a character in two to shorten its error.
	if !isASCII(queue) {
		return Facts{}, false
	}
	told := map[string]any{} // the values that the broker has named
	for range 32 {           // a queue has fewer arguments
		if answer == nil {
			return g.facts(), false
		}
		argument, _, got, ok := Difference(answer)
		if mute = !ok; mute || !g.correct(argument, got, told) {
			break // whatever it was, the consumer can do without
		}
		answer = on.Pipeline(ctx, g.comparison(queue))
	}
	return Facts{Temporary: g.transient || g.autoDelete}, mute
}

// correct takes the broker's value of an argument or property. It returns false if that is of no use.
func (g *guess) correct(argument, got string, told map[string]any) bool {
	switch {
	case argument == "durable":
		g.transient = !g.transient
	case argument == "auto_delete":
		g.autoDelete = !g.autoDelete
	case got == "" || !strings.HasPrefix(argument, "x-") || argument == "x-queue-type" && got == "stream":
		return false
	default:
		if argument == "x-queue-type" {
			g.arguments = maps.Clone(told) // the other arguments may be invalid for this type
		}
		if got == "none" {
			delete(g.arguments, argument)
		} else {
			told[argument] = valueOf(argument, got)
			g.arguments[argument] = told[argument]
		}
	}
	return true
}

// facts returns those of a queue for which the guess is right.
func (g *guess) facts() Facts {
	return Facts{Arguments: g.arguments, Temporary: g.temporary(), Classic: g.arguments["x-queue-type"] != "quorum"}
}

func (g *guess) temporary() bool {
	return g.transient || g.autoDelete || g.arguments["x-expires"] != nil
}

// declaration returns the request that declares a queue.
func (g *guess) declaration(queue string) session.Request {
	return func(ch *amqp.Channel, noWait bool) error {
		_, err := ch.QueueDeclare(queue, !g.transient, g.autoDelete, false, noWait, g.arguments)
		return err
	}
}

// comparison returns a declaration that cannot create the queue.
func (g *guess) comparison(queue string) session.Request {
	invalid := *g
	invalid.arguments = map[string]any{}
	maps.Copy(invalid.arguments, g.arguments)
	invalid.arguments[onlyForStreams] = true
	return invalid.declaration(queue)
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
