// Package pattern matches routing keys against binding keys, as a topic exchange does.
package pattern

import (
	"cmp"
	"math/bits"
	"strings"
	"time"
)

// HasWildcard reports whether a binding key has the word "*" or "#".
func HasWildcard(key string) bool {
	if !strings.ContainsAny(key, "*#") {
		return false
	}
	_, stars, hashes := countWords(key)
	return stars+hashes > 0
}

// Matches reports whether a pattern matches a routing key. "*" stands for one word, and "#" for any
// number of words. The empty routing key has no word.
func Matches(pattern, key string) bool {
	parts := words{rest: pattern}
	unmatched := words{rest: key, ended: key == ""}
	// After a mismatch, the latest "#" takes one more word, and the parts after it are tried again.
	var partsAfterHash, unmatchedAfterHash words
	hasHash := false
	for !unmatched.ended {
		part, hasPart := parts.next()
		if part == "#" {
			hasHash = true
			partsAfterHash, unmatchedAfterHash = parts, unmatched
			continue
		}
		word, _ := unmatched.next()
		if hasPart && (part == "*" || part == word) {
			continue
		}
		if !hasHash {
			return false
		}
		unmatchedAfterHash.next()
		parts, unmatched = partsAfterHash, unmatchedAfterHash
	}
	for !parts.ended {
		if part, _ := parts.next(); part != "#" {
			return false
		}
	}
	return true
}

// words is a position in a key. Unlike a slice, it needs no allocation, which matters because a Mux
// tries all its patterns for each message.
type words struct {
	rest  string
	ended bool
}

func (w *words) next() (word string, ok bool) {
	if w.ended {
		return "", false
	}
	word, rest, hasMore := strings.Cut(w.rest, ".")
	*w = words{rest: rest, ended: !hasMore}
	return word, true
}

// Compare orders patterns from most to least specific. The pattern with more literal words comes
// first. Ties are broken by fewer "#", then by more "*", and finally by string order.
func Compare(a, b string) int {
	plainA, starsA, hashesA := countWords(a)
	plainB, starsB, hashesB := countWords(b)
	return cmp.Or(
		cmp.Compare(plainB, plainA),
		cmp.Compare(hashesA, hashesB),
		cmp.Compare(starsB, starsA),
		cmp.Compare(a, b),
	)
}

func countWords(pattern string) (plain, stars, hashes int) {
	for word := range strings.SplitSeq(pattern, ".") {
		switch word {
		case "*":
			stars++
		case "#":
			hashes++
		default:
			plain++
		}
	}
	return plain, stars, hashes
}

// BypassesLadder reports whether a routing key matches none of a ladder's bindings. A ladder is a
// chain of topic exchanges, called levels, that ends in the delivery exchange (level -1). The
// levels argument is the number of levels. Only the given level and the lower levels are checked.
//
// The bindings expect one word for each level, "0" or "1", highest level first, and then the
// destination. A key therefore bypasses the bindings if it meets two conditions: it is too short to
// have a destination, and its words for the checked levels are neither "0" nor "1".
//
// The result is always false for a key with the word "*", because such keys are slow to route.
// RabbitMQ matches that word twice against each "*" of a binding. On 3.10.8, a key with 17 such
// words delayed all other queues by two seconds.
func BypassesLadder(key string, levels, level int) bool {
	bypassed, ok := BypassedLevels(key, levels)
	return ok && level < bypassed
}

// BypassedLevels returns how many of the lowest levels a routing key bypasses; see
// [BypassesLadder]. ok is false if the key does not even bypass the delivery exchange.
func BypassedLevels(key string, levels int) (bypassed int, ok bool) {
	bypassed = levels
	for word := range strings.SplitSeq(key, ".") {
		levels-- // now the level that reads this word
		switch {
		case levels < 0 || word == "*":
			return 0, false
		case word == "0" || word == "1":
			bypassed = levels
		}
	}
	return bypassed, true
}

// BypassesLadderUpToHour calls BypassesLadder for the levels that a delay of up to an hour can use.
// An hour covers the usual retries. The delay of level 0 is unit, and it doubles with each level.
func BypassesLadderUpToHour(key string, levels int, unit time.Duration) bool {
	return BypassesLadder(key, levels, min(bits.Len64(uint64(time.Hour/unit)), levels)-1)
}
