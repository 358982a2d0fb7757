package ladderui

import (
	"context"
	"slices"

	"github.com/rabbitladder/ladder/ops"
)

// A groupsPage has the groups of all failed queues, or of all parking queues.
type groupsPage struct {
	Queues          []groupedQueue
	NoManagementAPI bool
}

func (h *handler) showFailed(r *request) (any, error) {
	report, err := h.queueCountsForPage(r)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(r.Context(), optionalDataTimeout)
	defer cancel()
	stats, _ := h.backlogStats(ctx, report, requestedPeriod(r)) // optional: statistics only avoid some scans
	queues := slices.DeleteFunc(h.queues(report, r.mayChange), func(q queue) bool { return q.ParkingLadder != nil })
	return groupsPage{h.groupQueues(r, queues, stats), report.FailedQueues == nil}, nil
}

func (h *handler) showParked(r *request) (_ any, err error) {
	var report *ops.Report
	r.runWithProgress("Asking the broker.", func() { report, err = h.Operator.Survey(r.Context()) }) // unlike queueCounts, Survey lists the bindings
	if err != nil {
		return nil, err
	}
	r.brokerReport = report
	h.lastReport.Store(report)
	queues := slices.DeleteFunc(h.queues(report, r.mayChange), func(q queue) bool { return q.ParkingLadder == nil })
	page := groupsPage{Queues: h.groupQueues(r, queues, nil)}
	for _, g := range page.Queues {
		g.addBindingHints(report)
	}
	return page, nil
}
