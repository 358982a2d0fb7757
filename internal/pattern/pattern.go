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
	var words []string
	if key != "" {
		words = strings.Split(key, ".")
	}
	// matched[n] is true if the pattern so far matches the first n words.
	matched := make([]bool, len(words)+1)
	matched[0] = true
	for part := range strings.SplitSeq(pattern, ".") {
		if part == "#" {
			for n := range words {
				matched[n+1] = matched[n+1] || matched[n]
			}
			continue
		}
		for n := len(words); n > 0; n-- {
			matched[n] = matched[n-1] && (part == "*" || part == words[n-1])
		}
		matched[0] = false
	}
	return matched[len(words)]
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
