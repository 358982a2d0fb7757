package overview

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

func TestLabelKeepsWhatTheWholeGroupShares(t *testing.T) {
	t.Parallel()
	for want, reasons := range map[string][]string{
		"customer c002: timeout":                {"customer c002: timeout"},
		"customer c002: order … is gone":        {"customer c002: order 1 is gone", "customer c002: order 2 is gone"},
		"customer …: order … is gone":           {"customer c1: order 1 is gone", "customer c1: order 2 is gone", "customer c2: order 2 is gone"},
		"from … to …":                           {"from 1 to 2", "from 2 to 1"},
		"dial tcp 192.0.2.1:443: mail …":        {"dial tcp 192.0.2.1:443: mail 1", "dial tcp 192.0.2.1:443: mail 2"},
		"anna@a.example: mail …":                {"anna@a.example: mail 1", "anna@a.example: mail 2"},
		"https://a.example/c002/…: 502":         {"https://a.example/c002/1: 502", "https://u:secret@a.example/c002/2: 502"},
		"c002: https://a.example/: 502":         {"c002: https://u:secret@a.example/: 502"},
		"c002: https://…: 502":                  {"c002: https://a.example/1: 502", "c002: https://a.example/2: 502", "c002: https://b.example/2: 502"},
		`too old; it waited for key "a"`:        {`too old; it waited for key "a"`, `too old; it waited for key "a"`},
		"too old; it waited for key …":          {`too old; it waited for key "a"`, `too old; it waited for key "b"`},
		"wait… customer c002 has … open orders": {"wait… customer c002 has 1 open orders", "wait… customer c002 has 2 open orders"},
	} {
		for range 2 {
			all := GroupSet{}
			for _, reason := range reasons {
				all.Add(FailedMessage(&ladder.Delivery{Failure: &ladder.Failure{Reason: reason}}))
			}
			groups := all.Sorted()
			require.Len(t, groups, 1, want)
			assert.Equal(t, want, groups[0].Label)
			assert.Equal(t, want, Reasons(nil, groups[0].First, map[string][]Group{"hooks.failed": groups}, nil)[0].Label)
			slices.Reverse(reasons)
		}
	}
}

func TestLabelNamesTheCustomerOnlyIfNoOtherIsAffected(t *testing.T) {
	t.Parallel()
	for want, keys := range map[string][]string{
		"order … of acme: https://a.example/acme: EOF": {"acme", "acme", "acme"},
		"order … of …: https://…: EOF":                 {"acme", "acme", "shop7", "globex"},
	} {
		all := GroupSet{}
		for i, key := range keys {
			reason := fmt.Sprintf("order %d of %s: https://a.example/%[2]s: EOF", i, key)
			all.Add(FailedMessage(&ladder.Delivery{Failure: &ladder.Failure{Reason: reason, Key: key, HasKey: true}}))
		}
		groups := all.Sorted()
		require.Len(t, groups, 1, want)
		assert.Equal(t, want, groups[0].Label)
		assert.Equal(t, "acme", groups[0].Keys[0].Text)
	}
}

func TestAnOddTimeLeavesTheOthersOfItsGroup(t *testing.T) {
	t.Parallel()
	usual := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	for _, odd := range []time.Time{usual.AddDate(10_000, 0, 0), usual.AddDate(-10_000, 0, 0)} {
		all := GroupSet{}
		for _, at := range []time.Time{usual, odd} {
			all.Add(FailedMessage(&ladder.Delivery{Failure: &ladder.Failure{First: at, Last: at}}))
			all.Add(FailedMessage(&ladder.Delivery{Deaths: []ladder.Death{{Time: at}}}))
			all.Add(FailedMessage(&ladder.Delivery{Timestamp: at}))
		}
		groups := all.Sorted()
		require.Len(t, groups, 1)
		assert.Equal(t, usual, groups[0].First)
		assert.Equal(t, usual, groups[0].Last)
	}
}
