package ops

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/policy"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

// diagnoseShortLived checks a short-lived queue that has a policy.
func diagnoseShortLived(t *testing.T, q management.Queue, definition management.Definition) []Finding {
	t.Helper()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	d := &diagnosis{ladder: l, snapshot: snapshot.New(), behindSharedEntry: map[string]bool{q.Name: true}}
	s := d.snapshot
	s.Queue[q.Name] = q
	s.Consumers.Queues = []management.Queue{q}
	s.Policies.Regular = policy.NewList("policy", []management.Policy{{Name: "limits", Pattern: "^pod", ApplyTo: "all", Definition: definition}}, "")
	d.checkPolicies()
	d.checkShortLivedLimits()
	return d.findings
}

func TestWhichPoliciesLimitAShortLivedQueue(t *testing.T) {
	t.Parallel()
	type values = management.Definition
	const rejects, misses, drops = "reject-publish", "no publisher", "oldest"
	for name, c := range map[string]struct {
		kind              string
		policy, arguments values
		says              string
	}{
		"length":               {"classic", values{"max-length": 9.0, "overflow": rejects}, nil, misses},
		"bytes":                {"classic", values{"max-length-bytes": 9.0, "overflow": "reject-publish-dlx"}, nil, misses},
		"both limits":          {"classic", values{"max-length": 9.0, "max-length-bytes": 9.0, "overflow": rejects}, nil, misses},
		"own overflow":         {"classic", values{"max-length": 9.0}, values{"x-overflow": rejects}, misses},
		"own limit":            {"classic", values{"overflow": rejects}, values{"x-max-length": 9.0}, misses},
		"own limit is higher":  {"classic", values{"max-length": 9.0}, values{"x-max-length": 10.0, "x-overflow": rejects}, misses},
		"the owner's choice":   {"classic", values{"max-length": 9.0, "overflow": rejects}, values{"x-max-length": 9.0, "x-overflow": rejects}, ""},
		"no limit":             {"classic", values{"overflow": rejects}, nil, ""},
		"drops its head":       {"classic", values{"max-length": 9.0}, nil, drops},
		"unsupported overflow": {"quorum", values{"max-length": 9.0, "overflow": "reject-publish-dlx"}, nil, drops},
	} {
		findings := diagnoseShortLived(t, management.Queue{Name: "pod", Type: c.kind, Arguments: c.arguments}, c.policy)
		if c.says == "" {
			assert.Empty(t, findings, name)
			continue
		}
		require.Len(t, findings, 1, name)
		assert.Equal(t, PolicyDropsMessages, findings[0].Code, name)
		assert.Equal(t, "policy limits", findings[0].Object, name)
		assert.Contains(t, findings[0].Problem, c.says, name)
	}
}

func TestNoOperatorCanIsolateAnExclusiveQueue(t *testing.T) {
	t.Parallel()
	q := management.Queue{Name: "pod", Type: "classic", Exclusive: true}
	findings := diagnoseShortLived(t, q, management.Definition{"max-length": 9.0, "overflow": "reject-publish"})
	require.Len(t, findings, 1)
	assert.NotContains(t, findings[0].Remedy, "isolate")
}
