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

func TestBusyKeysAreShownButAreNoTrouble(t *testing.T) {
	t.Parallel()
	busy := ops.BusyKeys{Waiting: 2100, Keys: []ops.BusyKey{{Key: "a\x1b", Waiting: 2000}, {Waiting: 50}, {Key: "c", Waiting: 9}}, MoreKeys: 36}
	d := &Journal{busyByQueue: map[string]ops.BusyKeys{"hooks": busy}}
	o := New(&ops.Report{Queues: []ops.ConsumerQueue{{Queue: "a"}, {Queue: "hooks"}}}, d, map[string]ops.Backlog{"hooks": {}}, "")
	assert.True(t, o.IsHealthy())
	assert.Equal(t, busy, o.Queues[0].Busy)
	assert.Equal(t, "not counting busy keys", o.Trend())
	assert.Len(t, New(&ops.Report{}, d, nil, "").Queues, 1)
	assert.Equal(t, `hooks has 39 busy keys, with about 2,100 messages waiting in the ladder: "a\x1b" (2,000), "" (50), and 37 more.`,
		describeBusyKeys("hooks", busy, 2))
}

func TestKeysAtTheirLimitAreShownButAreNoTrouble(t *testing.T) {
	t.Parallel()
	limited := ops.BusyKeys{Waiting: 2000, Keys: []ops.BusyKey{{Key: "acme", Waiting: 1999}}, MoreKeys: 1}
	d := &Journal{limitedByQueue: map[string]ops.BusyKeys{"hooks": limited}}
	report := &ops.Report{Queues: []ops.ConsumerQueue{{Queue: "a"}, {Queue: "hooks"}}}
	stats := map[string]ops.Backlog{"hooks": {}}
	o := New(report, d, stats, "")
	assert.True(t, o.IsHealthy())
	assert.Equal(t, limited, o.Queues[0].Limited)
	assert.Equal(t, "not counting keys at their limit", o.Trend())
	assert.Equal(t, []string{`hooks has 2 keys at their limit, with about 2,000 messages waiting in the ladder: "acme" (1,999), and 1 more.`}, o.Busy)
	assert.Len(t, New(&ops.Report{}, d, nil, "").Queues, 1)

	d.busyByQueue = map[string]ops.BusyKeys{"hooks": {Waiting: 5, Keys: []ops.BusyKey{{Key: "shop", Waiting: 5}}}}
	o = New(report, d, stats, "")
	assert.Len(t, o.Busy, 2)
	assert.Equal(t, 2005, o.Queues[0].Deferred())
	assert.Equal(t, "not counting keys that are busy or at their limit", o.Trend())
}

func TestJournalNamesQueuesWithoutTheManagementAPI(t *testing.T) {
	t.Parallel()
	o := New(&ops.Report{}, &Journal{holds: []ops.Hold{{Queue: "mail"}}, retriesByQueue: map[string]int{"hooks": 1, "mail": 1}}, nil, "")
	require.Len(t, o.Queues, 2)
	assert.Equal(t, HoldingBack, o.Queues[0].Trouble())
	assert.Nil(t, o.Ready)
}
