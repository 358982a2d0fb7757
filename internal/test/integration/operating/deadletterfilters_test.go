package operating_test

import (
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// Each rejection sends one copy to the failed queue, and one back to the queue.
func TestFiltersOfDeadLetters(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.For(t).Broker, fixture.Slow())
	s.fail(0)
	s.do(func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclare("strict", true, false, false, false, amqp.Table{"x-dead-letter-exchange": "amq.fanout"})
		require.NoError(t, err)
		require.NoError(t, ch.QueueBind("strict", "", "amq.fanout", false, nil))
		require.NoError(t, ch.QueueBind(failedQueue, "", "amq.fanout", false, nil))
		require.NoError(t, ch.PublishWithContext(t.Context(), "", "strict", false, false, amqp.Publishing{Timestamp: time.Now().Add(-48 * time.Hour)}))
		messages, err := ch.Consume("strict", "", false, false, false, false, nil)
		require.NoError(t, err)
		require.NoError(t, fixture.Receive(t, messages).Reject(false))
		again := fixture.Receive(t, messages)
		time.Sleep(time.Second) // the resolution of x-death
		return again.Reject(false)
	})
	s.waitForDepth(failedQueue, 2)
	failed, err := s.operator.ListFailed(testwait.Context(t), failedQueue, 2)
	require.NoError(t, err)
	require.Len(t, failed, 2)
	once, twice := failed[0], failed[1]
	assert.Nil(t, once.Failure)
	assert.Equal(t, 2, twice.Deaths[0].Count)
	assert.Equal(t, once.Deaths[0].Time, twice.Deaths[0].Time, "RabbitMQ keeps the time of the first rejection")

	yesterday := time.Now().Add(-24 * time.Hour)
	assert.True(t, ops.Filter{Text: "rejected", Since: yesterday}.Failed(once))
	assert.False(t, ops.Filter{Since: yesterday}.Failed(twice))
	for _, filter := range []ops.Filter{{Except: "rejected"}, {Until: yesterday}} {
		s.waitForDepth(failedQueue, 2)
		result, err := s.operator.DropFailed(testwait.Context(t), failedQueue, "old failures", filter.Failed)
		require.NoError(t, err)
		require.Zero(t, result.Done, "%+v", filter)
	}
}
