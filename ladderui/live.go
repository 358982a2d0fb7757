package ladderui

import (
	"context"
	"errors"
	"html/template"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/rabbitladder/ladder/ops"
)

// liveUpdate has the parts of a page that page.js refreshes.
type liveUpdate struct {
	Environment environment
	Notice      changeNotice
	Links       []navLink
	Waiting     waitingSummary
	Dashboard   *dashboard // if the page has one
}

// changeNotice says what has happened since the page was loaded. Text has no numbers, because a screen
// reader reads each change aloud. Refresh is the address that compares with this moment.
type changeNotice struct {
	Text    string
	Refresh template.URL
}

// newChangeNotice compares a report with the numbers in an address. Both can be nil.
func newChangeNotice(report *ops.Report, before url.Values) changeNotice {
	var pairs, texts []string
	for _, t := range watchedCounts(report) {
		pairs = append(pairs, t.name, strconv.FormatInt(t.n, 10))
		if n, err := strconv.ParseInt(before.Get(t.name), 10, 64); err == nil && t.n > n {
			texts = append(texts, t.notice)
		}
	}
	return changeNotice{strings.Join(texts, " "), pageURL("waiting", pairs...)}
}

// A watchedCount is a number whose growth is news.
type watchedCount struct {
	name, notice string
	n            int64
}

func watchedCounts(report *ops.Report) []watchedCount {
	if report == nil {
		return nil
	}
	var failed, paused int64
	for _, q := range report.FailedQueues {
		failed += q.Ready
	}
	for _, q := range report.Queues {
		if q.Paused {
			paused++
		}
	}
	return []watchedCount{
		{"stuck", "Messages are stuck.", min(report.Stuck, 1)},
		{"silent", "Queues have stopped answering.", int64(len(report.Uncounted))},
		{"failed", "More messages have failed.", failed},
		{"parked", "More messages are parked.", orZero(report.Parking.Ready)},
		{"paused", "A queue was paused.", paused},
		{"resumed", "A pause has ended.", -paused},
	}
}

// serveLiveUpdate writes the parts of the page that page.js refreshes. A page with a board sends its
// period.
func (h *handler) serveLiveUpdate(w http.ResponseWriter, r *request) {
	waitForExtras := h.startLoadingExtras(r.Context(), optionalDataTimeout)
	report, err := h.queueCounts(r.Context())
	if err != nil {
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	l := liveUpdate{Environment: h.environment(), Notice: newChangeNotice(report, r.Form), Links: h.navLinks(report, waitForExtras()), Waiting: newWaitingSummary(report)}
	if r.Form.Has("period") {
		l.Dashboard = h.newDashboard(r, report, waitForExtras, r.FormValue("name"))
	}
	_, _ = w.Write(render("live", l))
}

// glances remembers the last result of glance, so that many open pages cost no more than one.
type glances struct {
	last    *ops.Report // guarded by the turn to glance
	changed atomic.Bool
	known   atomic.Pointer[ops.Report] // the last that succeeded, for the name of the cluster
}

// invalidate makes the next glance a new one.
func (g *glances) invalidate() { g.changed.Store(true) }

// queueCounts returns the depths of the queues, at most a second old.
func (h *handler) queueCounts(ctx context.Context) (*ops.Report, error) {
	end, err := h.taskLocks.lock(ctx, "glance", lockTimeout)
	if errors.Is(err, errBusy) {
		return nil, errors.New("the broker has not answered for 20 seconds")
	}
	if err != nil {
		return nil, err
	}
	defer end()
	g := &h.glances
	if g.changed.Swap(false) || g.last == nil || time.Since(g.last.Taken) > time.Second {
		if g.last, err = h.Operator.Glance(ctx); err != nil {
			g.last = nil
			return nil, err
		}
		g.known.Store(g.last)
	}
	return g.last, nil
}

// queueCountsForPage is glance for a page, whose frame then shows the same numbers.
func (h *handler) queueCountsForPage(r *request) (report *ops.Report, err error) {
	r.runWithProgress("Asking the broker.", func() { report, err = h.queueCounts(r.Context()) })
	r.brokerReport = report
	return report, err
}
