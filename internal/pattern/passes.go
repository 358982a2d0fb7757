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
func Passes(key string, levels, level int) bool {
	words := strings.Split(key, ".")
	watched := words[min(levels-1-level, len(words)):]
	return len(words) <= levels && !slices.ContainsFunc(watched, func(word string) bool { return word == "0" || word == "1" })
}

// PassesUsually is Passes for all delays up to an hour, which covers the usual retries.
func PassesUsually(key string, levels int, unit time.Duration) bool {
	return Passes(key, levels, min(bits.Len64(uint64(time.Hour/unit)), levels)-1)
}
