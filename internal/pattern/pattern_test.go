package pattern_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/pattern"
)

func TestMatches(t *testing.T) {
	t.Parallel()
	keys := []string{"", "order", "order.", "order.created", "order.eu.created", "orders.created", "*", "order.*"}
	for p, want := range map[string][]string{
		"#":               keys,
		"*":               {"order", "*"},
		"order.*":         {"order.", "order.created", "order.*"},
		"order.#":         {"order", "order.", "order.created", "order.eu.created", "order.*"},
		"order.#.created": {"order.created", "order.eu.created"},
		"#.*.created":     {"order.created", "order.eu.created", "orders.created"},
		"order*.created":  {},
	} {
		assert.Equal(t, want, slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return !pattern.Matches(p, key) }), p)
	}
}

func TestCompare(t *testing.T) {
	t.Parallel()
	want := []string{"order.*.created", "order.#.created", "*.*.created", "*.created", "order.*", "order.#", "*.*", "*", "*.#", "#"}
	got := slices.Clone(want)
	slices.Reverse(got)
	slices.SortFunc(got, pattern.Compare)
	assert.Equal(t, want, got)
}

func TestPassesUsually(t *testing.T) {
	t.Parallel()
	assert.True(t, pattern.BypassesLadderUpToHour("order.1.created", 25, time.Second))
	assert.False(t, pattern.BypassesLadderUpToHour("order.1.created", 12, time.Second))
	assert.True(t, pattern.BypassesLadderUpToHour("order.1.created", 3, 2*time.Hour), "no retry within an hour waits in a level")
}

func TestKeysWithAStarDoNotPass(t *testing.T) {
	t.Parallel()
	for key, want := range map[string]bool{"*": false, "a.*.*.*": false, "*.a": false, "a*.**": true, "a.#": true} {
		for _, level := range []int{-1, 0, 24} {
			assert.Equal(t, want, pattern.BypassesLadder(key, 25, level), "%q from level %d", key, level)
		}
	}
}

// matchesByDefinition is the slow, obvious way to match words.
func matchesByDefinition(parts, words []string) bool {
	switch {
	case len(parts) == 0:
		return len(words) == 0
	case parts[0] == "#" && matchesByDefinition(parts[1:], words):
		return true
	case len(words) == 0:
		return false
	case parts[0] == "#":
		return matchesByDefinition(parts, words[1:])
	}
	matchesFirst := parts[0] == "*" || parts[0] == words[0]
	return matchesFirst && matchesByDefinition(parts[1:], words[1:])
}

func TestMatchesAllShortKeysByDefinition(t *testing.T) {
	t.Parallel()
	words := []string{"a", "ab", "", "*", "#"}
	all := slices.Clone(words)
	for i := 0; strings.Count(all[i], ".") < 3; i++ {
		for _, word := range words {
			all = append(all, all[i]+"."+word)
		}
	}
	for _, key := range all {
		var keyWords []string
		if key != "" {
			keyWords = strings.Split(key, ".")
		}
		for _, p := range all {
			if want := matchesByDefinition(strings.Split(p, "."), keyWords); want != pattern.Matches(p, key) {
				t.Fatalf("pattern %q and key %q: want %v", p, key, want)
			}
		}
	}
}
