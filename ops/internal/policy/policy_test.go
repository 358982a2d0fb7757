package policy

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/management"
)

func TestQueueDecidesOpenChoicesOfPolicies(t *testing.T) {
	t.Parallel()
	l := NewList("policy", []management.Policy{
		{Name: "low", ApplyTo: "all"},
		{Name: "a", ApplyTo: "queues", Priority: 1},
		{Name: "b", ApplyTo: "quorum_queues", Priority: 1},
		{Name: "unreadable", ApplyTo: "all", Priority: 2, Pattern: `(?<!x)q`},
		{Name: "ambiguous", ApplyTo: "all", Priority: 2, Pattern: `^q{,2}`},
		{Name: "streams", ApplyTo: "streams", Priority: 3},
	}, "")
	for says, want := range map[string]string{"": "a", "low": "a", "streams": "a", "b": "b", "unreadable": "unreadable", "ambiguous": "ambiguous"} {
		assert.Equal(t, want, l.Of(Target{Name: "q", Kind: "quorum", ReportedPolicy: says}).Name, says)
	}
}
