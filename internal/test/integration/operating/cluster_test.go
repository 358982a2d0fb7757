package operating_test

import (
	"strings"
	"sync"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

func TestFaultLongInspectACluster(t *testing.T) {
	t.Parallel()
	nodes := brokertest.Cluster(t, 3)
	// A new and busy cluster of 3.10 can refuse to create a virtual host for the test.
	quorum := newSiteIn(t, nodes[0], nodes[0].AMQPURL(), fixture.Slow())
	quorum.healthy()
	assert.Len(t, quorum.inspect().Levels[0].Members, 3)
	quorum.acceptsEachNode(nodes)
	quorum.growsAsAdvised(nodes)

	// The objects of a classic ladder are on the third node, where it is declared.
	old := quorum.beside(fixture.Slow(classic, fixture.Named("old")))
	third, err := amqp.Dial(nodes[2].AMQPURL())
	require.NoError(t, err)
	t.Cleanup(func() { _ = third.Close() })
	ch, err := third.Channel()
	require.NoError(t, err)
	require.NoError(t, old.ladder.Declare(testwait.Context(t), ch))
	old.healthy()

	// A quorum ladder has a classic destination on the third node.
	_, err = ch.QueueDeclare("far", true, false, false, false, nil)
	require.NoError(t, err)
	bindPastTheSplitter("far", "far")(quorum)
	found := quorum.findsSaying(ops.ClassicInCluster, "queue far", "32 messages")
	assert.Equal(t, ops.Warning, found.Severity)
	assert.Contains(t, found.Remedy, "bind far far`")
	_, err = ch.QueueDeclare("apart", true, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, quorum.ladder.Bind(testwait.Context(t), ch, "apart", "apart")) // with an entry queue, it is healthy at the end

	filled := quorum.filledLadder()
	require.NoError(t, nodes[2].Stop(testwait.Context(t)))
	if !strings.HasPrefix(nodes[0].Version(), "3.") { // 3.x does not show the queue then
		quorum.findsSaying(ops.QueueNotRunning, "queue far", "a level stands still for all destinations")
	}
	found = quorum.finds(ops.MemberDown, "queue "+quorum.ladder.Level(1))
	assert.Equal(t, ops.Warning, found.Severity)
	found = old.finds(ops.QueueNotRunning, "queue "+old.ladder.Level(1))
	assert.Equal(t, ops.Error, found.Severity)

	require.NoError(t, nodes[1].Kill(testwait.Context(t)))
	require.NoError(t, nodes[0].WaitForNodes(testwait.Context(t), 1))
	filled.answersWithoutAMajority()
	found = quorum.finds(ops.NoMajority, "queue "+quorum.ladder.Level(1))
	assert.Equal(t, ops.Error, found.Severity)
	quorum.finds(ops.NoMajority, "queue "+boundQueue)

	var starting sync.WaitGroup
	for _, node := range nodes[1:] {
		starting.Go(func() { assert.NoError(t, node.Start(t.Context())) })
	}
	starting.Wait()
	deleteQueue("far")(quorum)
	quorum.healthy()
	old.healthy()
}
