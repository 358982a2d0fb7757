package ops

import (
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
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

func TestEveryQueueOfTheLadderNeedsMembers(t *testing.T) {
	t.Parallel()
	for _, config := range []ladder.Config{{}, {QueueType: ladder.Classic}, {Format: ladder.FormatNServiceBusV2}, {Format: ladder.FormatCelery}} {
		l, err := ladder.New(config)
		require.NoError(t, err)
		for _, name := range []string{entry.Of(l.String(), "mailer").PauseTimer(), l.String() + ".of-a-later-version"} {
			assert.Regexp(t, snapshot.QueuePattern(&broker.Client{Ladder: l}, nil), name, "the broker is asked for its members")
			s := snapshot.New()
			s.Broker.NodesUp = []string{"a", "b", "c"}
			s.Quorum = map[string]management.Queue{name: {Members: []string{"a", "b"}}}
			d := &diagnosis{ladder: l, snapshot: s}
			d.checkMembers()
			if assert.Len(t, d.findings, 1, name) {
				assert.Contains(t, d.findings[0].Problem, name)
				assert.Regexp(t, regexp.MustCompile(`grow c .* --queue-pattern '(.+)'`).FindStringSubmatch(d.findings[0].Remedy)[1], name)
			}
		}
	}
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

func TestMemoryAlarmNamesTheKeyOfItsVersion(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	for version, key := range map[string]string{"3.10.8": "raft", "4.2.9": "raft", "4.3.6": "quorum_queue", "4.4.1": "quorum_queue"} {
		alarms := []management.Alarm{{Node: "a", Resource: "memory"}, {Node: "a", Resource: "disk space"}}
		d := &diagnosis{ladder: l, snapshot: &snapshot.Snapshot{Broker: snapshot.Broker{Version: version, Alarms: alarms}}}
		d.checkBroker()
		require.Len(t, d.findings, 2)
		assert.Contains(t, d.findings[0].Remedy, "`"+key+".wal_max_size_bytes = 32000000`", version)
		assert.NotContains(t, d.findings[1].Remedy, "wal_max_size_bytes")
	}
}

func TestMembersAreReplacedInTheirVirtualHost(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	d := &diagnosis{ladder: l, snapshot: &snapshot.Snapshot{Broker: snapshot.Broker{VHost: "my shop"}}}
	d.checkRunning("queue mailer", management.Queue{Name: "mailer", Leader: "a", Members: []string{"a", "b", "c"}, Online: []string{"a", "b"}}, "")
	require.Len(t, d.findings, 1)
	assert.Contains(t, d.findings[0].Remedy, "`rabbitmq-queues add_member --vhost 'my shop' QUEUE NEW`")
	assert.Contains(t, d.findings[0].Remedy, "`rabbitmq-queues delete_member --vhost 'my shop' QUEUE OLD`")
}
