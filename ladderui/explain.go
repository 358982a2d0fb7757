package ladderui

import (
	"cmp"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/text/commandline"
)

// An explanation describes the way of a message through the ladder. page.js computes the same in
// the browser.
type explanation struct {
	Asked, Destination string
	Problem            error
	Ladder             *ladder.Ladder
	Route              ladder.Route
	Waits              time.Duration
	Steps              []step
	Waiting            *waiting // nil if the broker does not answer at once
}

// A step is a level. On is true if the message waits in it.
type step struct {
	Wait  time.Duration
	Queue string
	On    bool
}

func (h *handler) explain(r *request) (any, error) {
	l := h.Operator.Ladder()
	e := explanation{Asked: cmp.Or(r.FormValue("delay"), "42s"), Destination: "email.welcome", Ladder: l}
	delay, err := commandline.ParseDuration(e.Asked)
	if err == nil {
		e.Route, err = l.Route(delay, e.Destination)
	}
	e.Problem = err
	e.Waits = time.Duration(e.Route.Units) * l.Config().Unit
	for k := l.Config().Levels - 1; k >= 0; k-- {
		e.Steps = append(e.Steps, step{l.Config().Unit << k, l.Level(k), e.Route.Units>>k&1 == 1})
	}
	r.write("done", "") // the frame asks the broker
	if r.seen != nil {  // the explanation needs no broker
		e.Waiting = new(newWaiting(r.seen))
	}
	return e, nil
}
