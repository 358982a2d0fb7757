package overview

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/ops"
)

func TestRetriesAreNotDelayedToo(t *testing.T) {
	t.Parallel()
	report := &ops.Report{Waiting: 100}
	assert.EqualValues(t, 100, New(report, nil, nil, "").Delayed)
	assert.EqualValues(t, 70, New(report, &Journal{Retrying: 40, Overdue: 10}, nil, "").Delayed, "overdue retries have left the ladder")
	assert.Zero(t, New(report, &Journal{Retrying: 105}, nil, "").Delayed, "the journal is behind")
}

func TestHeldKeysAreNotHealthy(t *testing.T) {
	t.Parallel()
	report := &ops.Report{Queues: []ops.ConsumerQueue{{Queue: "hooks"}}}
	stats := map[string]ops.Backlog{"hooks": {}}
	assert.True(t, New(report, &Journal{}, stats, "").IsHealthy())
	o := New(report, &Journal{heldKeysByQueue: map[string]int{"hooks": 2}}, stats, "")
	assert.False(t, o.IsHealthy())
	assert.Equal(t, "not counting held keys", o.Trend())
}

func TestJournalNamesQueuesWithoutTheManagementAPI(t *testing.T) {
	t.Parallel()
	o := New(&ops.Report{}, &Journal{holds: []ops.Hold{{Queue: "mail"}}, retriesByQueue: map[string]int{"hooks": 1, "mail": 1}}, nil, "")
	require.Len(t, o.Queues, 2)
	assert.Equal(t, HoldingBack, o.Queues[0].Trouble())
	assert.Nil(t, o.Ready)
}
