package ladderui

import (
	"cmp"
	"context"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops"
)

// An explainPage is the page "Delayed". It shows where messages wait, and then which of the
// ladder's delay queues (levels) a message passes through for a given delay. page.js repeats that
// computation in the browser while the user types.
type explainPage struct {
	DelayInput, Destination string
	Problem                 error
	Ladder                  *ladder.Ladder
	Route                   ladder.Route
	RoundedDelay            time.Duration
	Levels                  []levelRow
	Waiting                 *waitingSummary // nil if the broker has not answered in time
}

// A levelRow describes one level. Used is true if the message waits in that level.
type levelRow struct {
	Wait  time.Duration
	Queue string
	Used  bool
}

func (h *handler) showExplain(r *request) (any, error) {
	l := h.Operator.Ladder()
	e := explainPage{DelayInput: cmp.Or(r.FormValue("delay"), "42s"), Destination: "email.welcome", Ladder: l}
	delay, err := commandline.ParseDuration(e.DelayInput)
	if err == nil {
		e.Route, err = l.Route(delay, e.Destination)
	}
	e.Problem = err
	e.RoundedDelay = time.Duration(e.Route.Units) * l.Config().Unit
	for k := l.Config().Levels - 1; k >= 0; k-- {
		e.Levels = append(e.Levels, levelRow{
			Wait:  l.Config().Unit << k,
			Queue: l.Level(k),
			Used:  e.Route.Units>>k&1 == 1,
		})
	}
	if !r.Form.Has("delay") { // a user who asks for an explanation should not wait for the broker
		r.brokerReport = h.optionalQueueCounts(r)
	}
	// The first write also renders the page header, which briefly tries to fetch a missing
	// r.brokerReport. Trigger that with an empty write.
	r.write("done", actionResult{})
	if r.brokerReport != nil {
		e.Waiting = new(h.summarizeWaiting(r.brokerReport))
	}
	return e, nil
}

// optionalQueueCounts returns nil if the broker fails, or takes longer than optionalDataTimeout.
func (h *handler) optionalQueueCounts(r *request) *ops.Report {
	ctx, cancel := context.WithTimeout(r.Context(), optionalDataTimeout)
	defer cancel()
	var report *ops.Report
	var err error
	r.runWithProgress("Asking the broker.", func() { report, err = h.queueCounts(ctx) })
	if err != nil {
		return nil
	}
	return report
}
