package pattern

import (
	"math/bits"
	"slices"
	"strings"
	"time"
)

// Passes reports whether a routing key matches no binding of a ladder on the way from a level down.
// The level is -1 for the delivery exchange. The bindings of a level look for a bit in its own word
// and those after it, and the bindings of destinations need more words than there are levels.
//
// A key with the word "*" never passes. RabbitMQ matches that word twice against each "*" of the
// bindings, so 17 of them delayed all other queues by two seconds on 3.10.8.
func Passes(key string, levels, level int) bool {
	words := strings.Split(key, ".")
	if slices.Contains(words, "*") {
		return false
	}
	watched := words[min(levels-1-level, len(words)):]
	return len(words) <= levels && !slices.ContainsFunc(watched, func(word string) bool { return word == "0" || word == "1" })
}

// PassesUsually is Passes for all delays up to an hour, which covers the usual retries.
func PassesUsually(key string, levels int, unit time.Duration) bool {
	return Passes(key, levels, min(bits.Len64(uint64(time.Hour/unit)), levels)-1)
}
