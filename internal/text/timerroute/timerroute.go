// Package timerroute encodes an exchange and a routing key in the destination of a timer or a
// schedule, and shows such destinations to people.
package timerroute

import (
	"fmt"
	"strings"

	"github.com/rabbitladder/ladder/internal/suggest"
)

// Prefix starts the results of [Join], which are stored and must never change. No ordinary
// destination can have the word "#", so the two kinds cannot be confused. That word is not the
// first, because a shell would take it for the start of a comment.
const Prefix = "exchange.#."

// Join returns the destination for an exchange and a routing key.
func Join(exchange, routingKey string) string {
	if strings.Contains(exchange, "~") {
		exchange = "~" + exchange // makes the destination invalid, or it would name another exchange
	}
	return Prefix + exchange + "~" + routingKey
}

// Split is the inverse of [Join]. For any other destination, it returns no exchange and that
// destination.
func Split(destination string) (exchange, routingKey string) {
	rest, hasPrefix := strings.CutPrefix(destination, Prefix)
	if exchange, routingKey, ok := strings.Cut(rest, "~"); hasPrefix && ok && exchange != "" {
		return exchange, routingKey
	}
	return "", destination
}

// Describe returns a destination as a person should see it.
func Describe(destination string) string {
	exchange, routingKey := Split(destination)
	if exchange == "" {
		return destination
	}
	return fmt.Sprintf("exchange %s, routing key %q", exchange, routingKey)
}

// Command returns the verb with its flags and the argument, for a command about the destination.
func Command(verb, destination string) (verbWithFlags, argument string) {
	exchange, routingKey := Split(destination)
	if exchange == "" {
		return verb, destination
	}
	return verb + " " + suggest.Flag("--exchange", exchange), routingKey
}
