package ladderui

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/ops"
)

func TestRenewalsKeepWhatOnlyAnInspectionFinds(t *testing.T) {
	t.Parallel()
	restarted := ops.Finding{Code: ops.BrokerRestarted}
	atRisk := ops.Finding{Code: ops.BacklogAtRisk, Object: "queue mailer"}
	inspected := &ops.Report{
		Findings: []ops.Finding{restarted, {Code: ops.QueuePaused}, atRisk},
		Notes:    []string{"broker-restarted: long ago", "another note"},
	}
	var h handler
	h.lastInspection.Store(&datedReport{inspected, time.Now()})
	renew := func(waiting int64, journal *overview.Journal) *ops.Report {
		report := &ops.Report{Waiting: waiting, Queues: []ops.ConsumerQueue{{Queue: "mailer"}}}
		h.addLastInspection(report, journal)
		return report
	}

	report := renew(1, nil)
	assert.Equal(t, []ops.Finding{restarted, atRisk}, report.Findings)
	assert.Equal(t, []string{"broker-restarted: long ago"}, report.Notes)
	assert.Empty(t, report.Unseen)

	report = renew(0, new(overview.Journal))
	assert.Empty(t, report.Findings, "no message waits, and the journal has no hold")
	assert.Empty(t, report.Notes)

	h.brokerLostAt.Store(new(time.Now().Add(time.Second)))
	assert.Len(t, renew(1, nil).Unseen, 1)
	assert.Empty(t, renew(0, nil).Unseen)
}

func TestAnUncountedQueueContradictsAHealthySurvey(t *testing.T) {
	t.Parallel()
	uncounted := &ops.Report{Uncounted: []string{"mailer.failed"}}
	assert.NotEqual(t, needingAttention(new(ops.Report)), needingAttention(uncounted))
}
