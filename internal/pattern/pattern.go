// Package pattern matches routing keys as a topic exchange does, also against the bindings of a
// ladder.
package pattern

import (
	"cmp"
	"strings"
)

// HasWildcard reports whether a binding key has the word "*" or "#".
func Is(key string) bool {
	if !strings.ContainsAny(key, "*#") {
		return false
	}
	_, stars, hashes := countWords(key)
	return stars+hashes > 0
}

// Matches reports whether a pattern matches a routing key. "*" stands for one word, and "#" for any
// number of words. The empty key has no word.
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

// Compare orders patterns, the most specific first: more plain words, then fewer "#", then more
// "*", and then by their bytes.
func Compare(a, b string) int {
	plainA, starsA, hashesA := countWords(a)
	plainB, starsB, hashesB := countWords(b)
	return cmp.Or(cmp.Compare(plainB, plainA), cmp.Compare(hashesA, hashesB), cmp.Compare(starsB, starsA), cmp.Compare(a, b))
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
