package ladderui

import (
	"cmp"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/text/commandline"
)

// An explainPage describes the way of a message through the ladder. page.js computes the same in
// the browser.
type explainPage struct {
	DelayInput, Destination string
	Problem                 error
	Ladder                  *ladder.Ladder
	Route                   ladder.Route
	RoundedDelay            time.Duration
	Levels                  []levelRow
	Waiting                 *waitingSummary // nil if the broker does not answer at once
}

// A levelRow is a level. On is true if the message waits in it.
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
		e.Levels = append(e.Levels, levelRow{l.Config().Unit << k, l.Level(k), e.Route.Units>>k&1 == 1})
	}
	r.write("done", "")        // the frame asks the broker
	if r.brokerReport != nil { // the explanation needs no broker
		e.Waiting = new(newWaitingSummary(r.brokerReport))
	}
	return e, nil
}
