package operating_test

import (
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// From RabbitMQ 4.3, headers count towards a quorum queue's max-length-bytes. Without the management
// API, a replay can take such a queue for a classic one, in which only the bodies count.
func TestFaultReplayIntoAQuorumQueueThatPassesForClassic(t *testing.T) {
	t.Parallel()
	broker := brokertest.WithRelaxedChecks(t)
	s := newSiteIn(t, broker, broker.URL(broker.LastingVHost(t)), ladder.Config{Levels: 2}, withoutAPI)
	const messages, bodyBytes = 20, 1000
	s.failIn("jobs", amqp.Table{"x-queue-type": "quorum", "x-max-length-bytes": messages * bodyBytes}, messages)

	result, err := s.operator.ReplayFailed(testwait.Context(t), "jobs", nil)
	require.NoError(t, err)
	assert.Positive(t, result.Done)
	assert.Equal(t, messages, result.Done+result.Kept)
	assert.Equal(t, "0", s.take("jobs")[0].MessageId, brokertest.LostOrEarly+"the queue has dropped its oldest messages")
}
