package ladderui

import (
	"cmp"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/text/commandline"
)

// An explainPage shows which of the ladder's delay queues (levels) a message passes through for a
// given delay. page.js repeats the computation in the browser while the user types.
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
	// The first write also renders the page header, which fetches r.brokerReport. Trigger that with
	// an empty write. If the broker does not answer, the page omits the counts of waiting messages.
	r.write("done", "")
	if r.brokerReport != nil {
		e.Waiting = new(newWaitingSummary(r.brokerReport))
	}
	return e, nil
}
