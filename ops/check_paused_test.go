package ops

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

func TestAPauseIsOverdueAfterAMinute(t *testing.T) {
	t.Parallel()
	end := time.Date(2026, 5, 4, 12, 0, 0, 0, time.UTC)
	assert.Empty(t, describePause(snapshot.Pause{}, end))
	assert.Equal(t, " The pause ends at 2026-05-04 12:00:00 UTC (in 1h).", describePause(snapshot.Pause{Until: end}, end.Add(-time.Hour)))
	assert.NotContains(t, describePause(snapshot.Pause{Until: end}, end.Add(time.Minute)), "overdue")
	assert.Contains(t, describePause(snapshot.Pause{Until: end}, end.Add(2*time.Minute)), "overdue: it should have ended at 2026-05-04 12:00:00 UTC (2m ago)")
}
