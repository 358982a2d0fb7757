package integration_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/brokertest"
	"github.com/rabbitladder/ladder/internal/patience"
	"github.com/rabbitladder/ladder/ops"
)

func TestReportNamesTheQueueBehindAnEntry(t *testing.T) {
	t.Parallel()
	const queue = "new orders" // its entry has only a hash
	s := newSite(t, brokertest.For(t).Broker, slow(), func(c *ops.Config) { c.Destinations = []string{"order"} })
	consumer := ops.ConsumerObjects{Queue: queue, Destinations: []string{"order"}}
	require.NoError(t, s.operator.Declare(patience.Context(t), consumer))
	s.healthy()
	var got []ops.Destination
	for _, d := range s.inspect().Destinations {
		got = append(got, ops.Destination{Destination: d.Destination, Target: d.Target, Isolated: d.Isolated})
	}
	assert.ElementsMatch(t, []ops.Destination{
		{Destination: boundDestination, Target: boundQueue},
		{Destination: s.ladder.RetryDestination(queue), Target: queue},
		{Destination: "order", Target: queue, Isolated: true},
	}, got)

	// Only the entry connects the queue to the ladder now.
	require.NoError(t, s.operator.Unbind(patience.Context(t), queue, s.ladder.RetryDestination(queue)))
	glance, err := s.operator.Glance(patience.Context(t))
	require.NoError(t, err)
	assert.Equal(t, []ops.FailedQueue{{Queue: ladder.FailedQueue(queue)}}, glance.FailedQueues)
	require.NoError(t, s.beside(slow(named("other"))).operator.Declare(patience.Context(t), consumer))
	s.finds(ops.SharedQueue, "queue "+queue)
}
