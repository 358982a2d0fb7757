package ladderui

import (
	"math/bits"
	"net/http"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/ops"
)

// waiting has the numbers that page.js refreshes.
type waiting struct {
	Sum    string
	Levels []level // longest wait first
}

type level struct {
	K           int
	Wait, Total time.Duration // Total includes the levels below
	Ready       string
	// Width is the width of the level's bar, from 0 to 100, on a logarithmic scale.
	Width int
}

func newWaiting(report *ops.Report) waiting {
	var w waiting
	last := ""
	for _, l := range slices.Backward(report.Levels) {
		shown := level{K: l.K, Wait: l.Wait, Total: 2*l.Wait - report.Levels[0].Wait, Ready: numberOr(l.Ready)}
		if l.Ready != nil {
			shown.Width = min(100, 5*bits.Len64(uint64(*l.Ready)))
			if last == "" && *l.Ready > 0 {
				last = ", the last one until " + utc(report.Taken.Add(shown.Total)) + " UTC at most"
			}
		}
		w.Levels = append(w.Levels, shown)
	}
	var failed *int64
	if report.FailedQueues != nil {
		failed = new(int64)
		for _, q := range report.FailedQueues {
			*failed += q.Ready
		}
	}
	w.Sum = numberOr(failed) + " failed, " + numberOr(report.Parking.Ready) + " parked, " + numberOr(&report.Waiting) + " waiting" + last + "."
	for _, sibling := range report.Siblings {
		w.Sum += " In " + sibling.Name + ": " + numberOr(sibling.Parking.Ready) + " parked, " + numberOr(sibling.Waiting) + " waiting."
	}
	return w
}

// answerWaiting writes the part of the page that page.js refreshes.
func (h *handler) answerWaiting(w http.ResponseWriter, r *http.Request) {
	var report *ops.Report
	if err := h.alone(r, func() (err error) { report, err = h.glance(r); return err }); err != nil {
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	_, _ = w.Write(execute("waiting", newWaiting(report)))
}

// findings inspects the ladder.
func (h *handler) findings(r *http.Request, tell func(string)) (any, error) {
	tell("This takes up to 15 seconds.")
	report, err := h.Operator.Inspect(r.Context())
	if err != nil {
		return nil, err
	}
	return report, nil
}
