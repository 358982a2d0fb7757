package ops

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

func TestTwoNodesAreTooFew(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	for nodes, findings := range map[int]int{1: 0, 2: 1, 3: 0} {
		d := &diagnosis{ladder: l, snapshot: &snapshot.Snapshot{Broker: snapshot.Broker{NodesUp: make([]string, nodes)}}}
		d.checkMembers()
		assert.Len(t, d.findings, findings, nodes)
	}
}

func TestRostersNeedMembersToo(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	s, few := snapshot.New(), management.Queue{Members: []string{"a"}}
	s.Broker.NodesUp = []string{"a", "b", "c"}
	s.Queue[l.Level(0)] = few
	s.Quorum = map[string]management.Queue{l.Level(0): few, "ladder.25x1s.echo-rate.mailer": few, "other.25x1s.echo-rate.mailer": few}
	d := &diagnosis{ladder: l, snapshot: s}
	d.checkMembers()
	require.Len(t, d.findings, 1)
	assert.Contains(t, d.findings[0].Problem, "ladder.25x1s.echo-rate.mailer")
	assert.NotContains(t, d.findings[0].Problem, "other")
	assert.Contains(t, d.findings[0].Remedy, `--queue-pattern '^ladder\.25x1s\.'`)
}

func TestTheFlagThatRepairsEmptyKeys(t *testing.T) {
	t.Parallel()
	const flag = "topic_binding_projection_v5"
	for _, queueType := range []ladder.QueueType{ladder.Classic, ladder.Quorum} {
		l, err := ladder.New(ladder.Config{QueueType: queueType})
		require.NoError(t, err)
		findings := func(flags map[string]string) []Finding {
			d := &diagnosis{ladder: l, snapshot: &snapshot.Snapshot{Broker: snapshot.Broker{FeatureFlags: flags}}}
			d.checkBroker()
			return d.findings
		}
		assert.Empty(t, findings(nil))
		assert.Empty(t, findings(map[string]string{"topic_binding_projection_v4": "enabled", flag: "enabled"}))
		for _, flags := range []map[string]string{{flag: "disabled"}, {"topic_binding_projection_v4": "enabled"}} {
			found := findings(flags)
			require.Len(t, found, 1)
			assert.Equal(t, FeatureFlagOff, found[0].Code)
			assert.Equal(t, Warning, found[0].Severity)
			assert.Contains(t, found[0].Remedy, "enable_feature_flag "+flag)
		}
	}
}
