package operating_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/ops"
)

func TestFaultLongInspectTheReplicasOfAJournal(t *testing.T) {
	t.Parallel()
	nodes := brokertest.Cluster(t, 3)
	// The classic queues are on the first node, so only the stream suffers from the loss of the others.
	s := newSiteIn(t, nodes[0], nodes[0].AMQPURL(), ladder.Config{Levels: 2, QueueType: ladder.Classic, Journal: true})
	name := s.ladder.JournalStream()
	queueLike(name, map[string]any{"x-queue-type": "stream", "x-initial-cluster-size": 2})(s)
	require.NoError(t, s.operator.Declare(fixture.Unhurried(t)))

	command := strings.Split(s.finds(ops.JournalReplicaMissing, "stream "+name).Remedy, "`")[1]
	s.until("the remedy works", func() bool {
		_, err := s.broker.Shell(fixture.Unhurried(t), command)
		return err == nil
	})
	s.until("three replicas run", func() bool { return len(s.inspect().Journal.Online) == 3 })
	s.healthy()

	// The only replica of another journal is on the third node.
	single := s.beside(ladder.Config{Name: "single", Levels: 1, QueueType: ladder.Classic, Journal: true})
	_, err := fixture.OpenChannel(t, nodes[2].AMQPURL()).QueueDeclare(single.ladder.JournalStream(), true, false, false, false,
		map[string]any{"x-queue-type": "stream", "x-initial-cluster-size": 1})
	require.NoError(t, err)
	require.NoError(t, single.operator.Declare(fixture.Unhurried(t)))
	single.finds(ops.JournalReplicaMissing, "")

	require.NoError(t, nodes[2].Stop(fixture.Unhurried(t)))
	single.finds(ops.JournalDown, "")
	s.until("two replicas run", func() bool { return len(s.inspect().Journal.Online) == 2 })
	assert.Empty(t, s.journalFindings(s.operator))

	require.NoError(t, nodes[1].Kill(fixture.Unhurried(t)))
	require.NoError(t, nodes[0].WaitForNodes(fixture.Unhurried(t), 1))
	assert.Equal(t, ops.Warning, s.finds(ops.JournalDown, "stream "+name).Severity)
	assert.Equal(t, []string{"journal-down of stream " + name}, s.journalFindings(s.operator))
	_, err = s.newOperator(withoutAPI).Survey(fixture.Unhurried(t))
	require.NoError(t, err)
}
