package pattern

import (
	"math/bits"
	"slices"
	"strings"
	"time"
)

// BypassesLadder reports whether a routing key matches none of a ladder's bindings, from the given
// level down to the delivery exchange, which is level -1.
//
// A ladder's own keys have one word for each level, "0" or "1", highest level first, and then the
// destination. A key therefore matches nothing if it is too short to have a destination, and has no
// "0" or "1" in the words of this level and the lower levels.
//
// The result is always false for a key with the word "*", because such keys are slow to route.
// RabbitMQ matches that word twice against each "*" of a binding. On 3.10.8, a key with 17 such
// words delayed all other queues by two seconds.
func Passes(key string, levels, level int) bool {
	words := strings.Split(key, ".")
	if slices.Contains(words, "*") {
		return false
	}
	watched := words[min(levels-1-level, len(words)):]
	return len(words) <= levels && !slices.ContainsFunc(watched, func(word string) bool { return word == "0" || word == "1" })
}

// BypassesLadderUpToHour reports whether BypassesLadder is true for all levels that delays of up to
// an hour use. That covers the usual retries.
func PassesUsually(key string, levels int, unit time.Duration) bool {
	return Passes(key, levels, min(bits.Len64(uint64(time.Hour/unit)), levels)-1)
}
