package broker_test

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/ops/internal/broker"
)

func TestOneOfSharesBeginningsAndEndings(t *testing.T) {
	t.Parallel()
	var numbered []string
	for i := range 200 {
		numbered = append(numbered, fmt.Sprintf("tenant.%03d.orders", i))
	}
	assert.Equal(t, `tenant\.[01][0-9][0-9]\.orders`, broker.OneOf(numbered))
	assert.Equal(t, `(acme|shop)\.(mail|orders)`, broker.OneOf([]string{"acme.mail", "acme.orders", "shop.mail", "shop.orders", "acme.mail"}))
	assert.Equal(t, `a(ä|ö)?`, broker.OneOf([]string{"a", "aä", "aö"}))
	assert.Equal(t, `a(ä)?`, broker.OneOf([]string{"a", "aä"}), "the broker would make only the last byte optional")
}

func TestOneOfMatchesNoOtherName(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	for _, alphabet := range []string{"ab", "0124", "9:AZa", `a.|]-`, `ä?\^(`} {
		universe := []string{""}
		for i := 0; len(universe) < 300; i++ {
			for _, c := range alphabet {
				universe = append(universe, universe[i]+string(c))
			}
		}
		for range 100 {
			names := make([]string, 1+random.IntN(100))
			for i := range names {
				names[i] = universe[random.IntN(150)]
			}
			pattern := regexp.MustCompile("^" + broker.OneOf(names) + "$")
			matched := slices.DeleteFunc(slices.Clone(universe), func(name string) bool { return !pattern.MatchString(name) })
			require.Equal(t, slices.Compact(slices.Sorted(slices.Values(names))), slices.Sorted(slices.Values(matched)), pattern)
		}
	}
}
