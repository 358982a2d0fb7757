package snapshot

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
)

func TestThreeMembersOfFiveNodesAreEnough(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	s := &Snapshot{Broker: Broker{VHost: "/", NodesUp: []string{"b", "c", "d", "e"}, NodesDown: []string{"a"}}, Quorum: map[string]management.Queue{
		l.Level(0): {Members: []string{"c", "d", "e"}},
		l.Level(1): {Members: []string{"d", "e"}},
	}}
	few := s.UnderReplicated([]string{l.Level(0), l.Level(1), "classic"})
	assert.Equal(t, []string{l.Level(1)}, few)
	assert.Contains(t, s.GrowAdvice(l, few), "Run `rabbitmq-queues grow b all --vhost-pattern '^/$' --queue-pattern '^ladder\\.25x1s\\.level-01$'`.")
}

func TestStatisticsOfAFormerLeaderStopNoMembers(t *testing.T) {
	t.Parallel()
	all := []string{"a", "b", "c"}
	for name, c := range map[string]struct {
		leader                    string
		nodesUp, statistics, want []string
	}{
		"the former leader is back":         {"b", all, []string{"a"}, all},
		"another node has failed since":     {"b", []string{"a", "b"}, []string{"a"}, []string{"a", "b"}},
		"two nodes have failed since":       {"b", []string{"b"}, []string{"a"}, []string{"b"}},
		"the leader misses one member":      {"b", all, []string{"a", "b"}, []string{"a", "b"}},
		"the leader misses two members":     {"b", all, []string{"b"}, []string{"b"}},
		"no member has replaced the leader": {"", all, []string{"a"}, []string{"a"}},
	} {
		s := &Snapshot{
			Broker: Broker{Version: "4.3.6"},
			Queue:  map[string]management.Queue{"q": {Name: "q", Node: c.leader, Leader: c.leader, Members: all, Online: c.statistics}},
			Quorum: map[string]management.Queue{"q": {Name: "q", Leader: c.leader, Members: all, Online: c.nodesUp}},
		}
		for range 2 { // as in Read
			s.applyLeaders()
			assert.Equal(t, c.want, s.Queue["q"].Online, name)
		}
	}
}

func TestStatisticsOfAFormerLeaderLeaveMembersUnchecked(t *testing.T) {
	t.Parallel()
	all := []string{"a", "b", "c"}
	current := management.Queue{Name: "q", Leader: "b", Members: all, Online: all}
	s := &Snapshot{Broker: Broker{Version: "4.3.6"}, Quorum: map[string]management.Queue{"q": current}}
	s.withLeader(current)
	s.withLeader(management.Queue{Name: "q"})
	assert.Empty(t, s.Unchecked)
	for range 2 {
		s.withLeader(management.Queue{Name: "q", Members: all, Online: []string{"a"}})
		assert.Len(t, s.Unchecked, 1)
	}
}

func TestAFormerLeaderMayHaveCountedItsSuccessor(t *testing.T) {
	t.Parallel()
	all, two := []string{"a", "b", "c"}, []string{"a", "b"}
	s := &Snapshot{Broker: Broker{Version: "4.3.6"}, Quorum: map[string]management.Queue{"q": {Leader: "b", Members: all, Online: all}}}
	assert.Equal(t, all, s.withLeader(management.Queue{Name: "q", Node: "a", Members: all, Online: two}).Online)
	assert.Equal(t, two, s.withLeader(management.Queue{Name: "q", Node: "b", Members: all, Online: two}).Online)
}
