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
