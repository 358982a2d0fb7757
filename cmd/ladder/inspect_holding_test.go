package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/ops"
)

func TestInspectPrintsHoldingQueues(t *testing.T) {
	t.Parallel()
	report := &ops.Report{Ladder: "ladder.3x1s", Waiting: 9}
	printed := func() string {
		var b strings.Builder
		require.NoError(t, printReport(&b, report))
		require.NoError(t, writeJSON(&b, report))
		return strings.Join(strings.Fields(b.String()), " ")
	}
	assert.NotContains(t, printed(), "holding")
	report.Holding = []ops.HoldingQueue{{
		Queue: "ladder.3x1s.hold-0", Messages: new(int64(9)), Delayed: new(int64(6)), Ready: new(int64(2)), DeadLettering: new(int64(1)), Leader: "a",
	}}
	assert.Contains(t, printed(), "holding queue messages delayed ready dead-lettering leader hold-0 9 6 2 1 a waiting 9,")
	assert.Contains(t, printed(), `"messages": 9, "delayed": 6, "ready": 2, "dead_lettering": 1`)
	report.Holding = append(report.Holding, ops.HoldingQueue{Queue: "ladder.3x1s.hold-1"})
	assert.Contains(t, printed(), "hold-1 ? ? ? ? ? waiting at least 9,")
}
