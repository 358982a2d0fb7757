package ladderui

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/ops"
)

func TestADeadNodeIsOneFinding(t *testing.T) {
	t.Parallel()
	var report ops.Report
	for _, name := range []string{"a", "b", "c", "d"} {
		report.Findings = append(report.Findings, ops.Finding{Code: ops.MemberDown, Object: "queue " + name, Problem: "Its members on rabbit@a are down."})
	}
	page := newFindings(&report, nil, nil, false)
	require.Len(t, page.Findings, 1)
	assert.Equal(t, "each of 4 queues", page.Findings[0].Object)
	assert.Equal(t, "queue a", report.Findings[0].Object)
}
