package snapshot

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

func TestAnExchangeIsNotTheQueueOfTheSameName(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{Levels: 1})
	require.NoError(t, err)
	key, err := l.BindingKey(l.RetryDestination("shop"))
	require.NoError(t, err)
	queue := management.Binding{Destination: "shop", DestinationType: "queue", Key: key}
	exchange := management.Binding{Destination: "shop", DestinationType: "exchange", Key: key}
	assert.True(t, isBoundFunc(l.String(), []management.Binding{queue, exchange})("shop"))
	assert.True(t, isBoundFunc(l.String(), []management.Binding{exchange, queue})("shop"))
	assert.False(t, isBoundFunc(l.String(), []management.Binding{exchange})("shop"))

	s := New()
	s.Bindings[l.DeliveryExchange()] = []management.Binding{{Destination: "events", DestinationType: "exchange"}}
	s.Bindings["events"] = []management.Binding{exchange, {Destination: "audit", DestinationType: "queue"}}
	assert.Equal(t, []string{"audit"}, DirectQueues(l, s))

	s.Bindings[l.DeliveryExchange()] = []management.Binding{exchange}
	s.Queue["shop"] = management.Queue{Name: "shop", Arguments: map[string]any{"x-dead-letter-exchange": "dead"}}
	require.NoError(t, readDeadLetterRoutes(t.Context(), &broker.Client{Ladder: l}, s))
	assert.Empty(t, s.DeadLetterRoutes.Queues, "the queue is not bound")
}
