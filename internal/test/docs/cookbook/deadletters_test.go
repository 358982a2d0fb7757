package cookbook

import (
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
)

// This is the advice of "Queues with a dead-letter exchange" in docs/reference/consumers.md.
func TestDeadLetterKeyIsTheDestinationOrFixed(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	ctx := fixture.Unhurried(t)
	publisher := fixture.NewPublisher(t, s.ladder, ladder.PublisherConfig{Connection: s.rabbit})
	s.bind(t, "dead", "invoice")
	require.NoError(t, s.ch.QueueBind("dead", "billing.dead", "shop", false, nil))
	for queue, arguments := range map[string]amqp.Table{
		"by-key":    {"x-dead-letter-exchange": "shop"},
		"fixed-key": {"x-dead-letter-exchange": "shop", "x-dead-letter-routing-key": "billing.dead"},
	} {
		_, err := s.ch.QueueDeclare(queue, true, false, false, false, arguments)
		require.NoError(t, err)
		require.NoError(t, s.ladder.Bind(ctx, s.ch, queue, "invoice"))
	}

	for _, delay := range []time.Duration{0, time.Millisecond} {
		require.NoError(t, publisher.PublishDelayed(ctx, "invoice", delay, amqp.Publishing{}))
		for _, queue := range []string{"by-key", "fixed-key"} {
			require.NoError(t, s.get(t, queue, false).Reject(false))
			dead := s.ladder.ParseDelivery(s.take(t, "dead"))
			require.NotEmpty(t, dead.Deaths)
			assert.Equal(t, queue, dead.Deaths[0].Queue)
		}
	}
	assert.Zero(t, fixture.MessageCount(t, s.url, "dead"))
}
