package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/wire"
)

func TestHeldSystemHasBothGuardsAndAllHoldingQueues(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	queues := destinationsApart(l)
	s, err := heldSystem(heldIs, l, queues)
	require.NoError(t, err)
	var declared, exchanges []string
	for _, q := range s.topology.Queues {
		declared = append(declared, q.Name)
	}
	for _, queue := range queues {
		assert.Subset(t, declared, []string{queue, l.EntryQueue(queue)})
		next, err := s.letterTo(queue, 1500*time.Microsecond, 0)
		require.NoError(t, err)
		exchanges = append(exchanges, next.exchange)
		due, _ := unstamp(next.publishing.Body)
		assert.GreaterOrEqual(t, next.publishing.Headers[wire.HeaderDeliveryTime], due.UnixMilli())
		assert.Equal(t, "2", next.publishing.Expiration)
	}
	assert.Equal(t, l.HoldingQueues(), exchanges)
}
