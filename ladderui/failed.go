package ladderui

import (
	"context"
	"slices"

	"github.com/rabbitladder/ladder/ops"
)

// A groupsPage has the groups of all failed queues, or of all parking queues.
type groupsPage struct {
	Queues    []grouped
	Unmanaged bool
}

func (h *handler) failed(r *request) (any, error) {
	report, err := h.look(r)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(r.Context(), statusLimit)
	defer cancel()
	past, _ := h.backlogs(ctx, report, periodOf(r)) // without them, queues are read more often
	queues := slices.DeleteFunc(h.queues(report, r.mayChange), func(q queue) bool { return q.Parks != nil })
	return groupsPage{h.group(r, queues, past), report.FailedQueues == nil}, nil
}

func (h *handler) parked(r *request) (_ any, err error) {
	var report *ops.Report
	r.await("Asking the broker.", func() { report, err = h.Operator.Survey(r.Context()) }) // a glance has no bindings
	if err != nil {
		return nil, err
	}
	r.seen = report
	h.glances.known.Store(report)
	queues := slices.DeleteFunc(h.queues(report, r.mayChange), func(q queue) bool { return q.Parks == nil })
	page := groupsPage{Queues: h.group(r, queues, nil)}
	for _, g := range page.Queues {
		g.hint(report)
	}
	return page, nil
}
