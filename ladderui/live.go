package ladderui

import (
	"context"
	"html/template"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/rabbitladder/ladder/ops"
)

// live has the parts of a page that page.js refreshes.
type live struct {
	Waiting   waiting
	Consumers []consumerQueue
	MayChange bool
	// News says what has happened since the page was loaded. It has no numbers, because a screen
	// reader reads each change aloud. Refresh is the address that compares with this moment.
	News    string
	Refresh template.URL
}

type consumerQueue struct {
	ops.ConsumerQueue
	ID string // of its cells
}

// State says whether the queue's messages are being handled.
func (q consumerQueue) State() string {
	switch {
	case q.Paused && q.Consumers != nil && *q.Consumers > 0:
		return "paused, but " + count(int(*q.Consumers), "consumer") + " still at work"
	case q.Paused && q.Unacknowledged != nil && *q.Unacknowledged > 0:
		return "paused, finishing " + count(int(*q.Unacknowledged), "message")
	case q.Paused:
		return "paused"
	case q.Consumers == nil:
		return "not paused"
	case *q.Consumers == 0 && q.Ready != nil && *q.Ready > 0:
		return "no consumer, unless it holds back or waits for its rate"
	case *q.Consumers == 0:
		return "no consumer"
	}
	return "running"
}

func newLive(report *ops.Report, mayChange bool) live {
	l := live{Waiting: newWaiting(report), MayChange: mayChange}
	for _, q := range report.Queues {
		l.Consumers = append(l.Consumers, consumerQueue{q, "q" + strconv.FormatUint(hash(nil, q.Queue), 36)})
	}
	var pairs []string
	for _, t := range topics(report) {
		pairs = append(pairs, t.name, strconv.FormatInt(t.n, 10))
	}
	l.Refresh = address("waiting", pairs...)
	return l
}

// A topic is a number whose growth is news.
type topic struct {
	name, news string
	n          int64
}

func topics(report *ops.Report) []topic {
	var failed, parked, paused int64
	for _, q := range report.FailedQueues {
		failed += q.Ready
	}
	if report.Parking.Ready != nil {
		parked = *report.Parking.Ready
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
		{"parked", "More messages are parked.", parked},
		{"paused", "A queue was paused.", paused},
	}
}

// answerWaiting writes the parts of the page that page.js refreshes.
func (h *handler) answerWaiting(w http.ResponseWriter, r *request) {
	report, err := h.glance(r.Context())
	if err != nil {
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	var news []string
	for _, t := range topics(report) {
		if before, err := strconv.ParseInt(r.FormValue(t.name), 10, 64); err == nil && t.n > before {
			news = append(news, t.news)
		}
	}
	l := newLive(report, r.mayChange)
	l.News = strings.Join(news, " ")
	_, _ = w.Write(execute("live", l))
}

// glances remembers the last result of glance, so that many open pages cost no more than one.
type glances struct {
	last    *ops.Report // guarded by the turn to glance
	changed atomic.Bool
}

// forget makes the next glance a new one.
func (g *glances) forget() { g.changed.Store(true) }

// glance returns the depths of the queues, at most a second old.
func (h *handler) glance(ctx context.Context) (*ops.Report, error) {
	end, err := h.tasks.take(ctx, "glance", longWait)
	if err != nil {
		return nil, err
	}
	defer end()
	g := &h.glances
	if g.changed.Swap(false) || g.last == nil || time.Since(g.last.Taken) > time.Second {
		if g.last, err = h.Operator.Glance(ctx); err != nil {
			g.last = nil
		}
	}
	return g.last, err
}
