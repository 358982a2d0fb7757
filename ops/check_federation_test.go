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

func TestFederationInEachFormat(t *testing.T) {
	t.Parallel()
	ours, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	celery, err := ladder.Celery(ladder.CeleryConfig{})
	require.NoError(t, err)
	for _, l := range []*ladder.Ladder{ours, ladder.NServiceBusV2(), celery} {
		check := func(pattern string) []Finding {
			d := &diagnosis{ladder: l, snapshot: snapshot.New()}
			for _, name := range []string{"orders", l.Level(3), l.DeliveryExchange()} {
				d.snapshot.Exchange[name] = management.Exchange{Name: name}
			}
			d.snapshot.Policies.Regular = policy.NewList("policy", []management.Policy{
				{Name: "sites", Pattern: pattern, ApplyTo: "all", Definition: management.Definition{"federation-upstream": "first"}},
			}, "")
			d.checkFederation()
			return d.findings
		}
		assert.Empty(t, check("^orders$"), l)
		found := check("")
		require.Len(t, found, 1, l)
		assert.Contains(t, found[0].Problem, l.Level(3))
		assert.Contains(t, found[0].Problem, l.DeliveryExchange())
		assert.NotContains(t, found[0].Problem, "orders")
	}
}
