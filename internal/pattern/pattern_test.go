package pattern_test

import (
	"slices"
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
