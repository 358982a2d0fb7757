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

// live has the parts of a page that page.js refreshes.
type live struct {
	Place   place
	News    news
	Links   []navLink
	Waiting waiting
	Board   *board // if the page has one
}

// news says what has happened since the page was loaded. Text has no numbers, because a screen
// reader reads each change aloud. Refresh is the address that compares with this moment.
type news struct {
	Text    string
	Refresh template.URL
}

// newNews compares a report with the numbers in an address. Both can be nil.
func newNews(report *ops.Report, before url.Values) news {
	var pairs, texts []string
	for _, t := range topics(report) {
		pairs = append(pairs, t.name, strconv.FormatInt(t.n, 10))
		if n, err := strconv.ParseInt(before.Get(t.name), 10, 64); err == nil && t.n > n {
			texts = append(texts, t.news)
		}
	}
	return news{strings.Join(texts, " "), address("waiting", pairs...)}
}

// A topic is a number whose growth is news.
type topic struct {
	name, news string
	n          int64
}

func topics(report *ops.Report) []topic {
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
	return []topic{
		{"stuck", "Messages are stuck.", min(report.Stuck, 1)},
		{"silent", "Queues have stopped answering.", int64(len(report.Uncounted))},
		{"failed", "More messages have failed.", failed},
		{"parked", "More messages are parked.", orZero(report.Parking.Ready)},
		{"paused", "A queue was paused.", paused},
		{"resumed", "A pause has ended.", -paused},
	}
}

// answerWaiting writes the parts of the page that page.js refreshes. A page with a board sends its
// period.
func (h *handler) answerWaiting(w http.ResponseWriter, r *request) {
	aside := h.lookAside(r.Context(), statusLimit)
	report, err := h.glance(r.Context())
	if err != nil {
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	l := live{Place: h.place(), News: newNews(report, r.Form), Links: h.navigation(report, aside()), Waiting: newWaiting(report)}
	if r.Form.Has("period") {
		l.Board = h.newBoard(r, report, aside, r.FormValue("name"))
	}
	_, _ = w.Write(execute("live", l))
}

// glances remembers the last result of glance, so that many open pages cost no more than one.
type glances struct {
	last    *ops.Report // guarded by the turn to glance
	changed atomic.Bool
	known   atomic.Pointer[ops.Report] // the last that succeeded, for the name of the cluster
}

// forget makes the next glance a new one.
func (g *glances) forget() { g.changed.Store(true) }

// glance returns the depths of the queues, at most a second old.
func (h *handler) glance(ctx context.Context) (*ops.Report, error) {
	end, err := h.tasks.take(ctx, "glance", longWait)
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

// look is glance for a page, whose frame then shows the same numbers.
func (h *handler) look(r *request) (report *ops.Report, err error) {
	r.await("Asking the broker.", func() { report, err = h.glance(r.Context()) })
	r.seen = report
	return report, err
}
