package ladderui

import (
	"context"
	"errors"
	"fmt"
	"html/template"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/ops"
)

// A liveUpdate holds the parts of a page that page.js polls for.
type liveUpdate struct {
	Environment environment
	Notice      changeNotice
	Links       []navLink
	Waiting     waitingSummary
	Dashboard   *dashboard // nil for pages without a dashboard
}

// A changeNotice tells the user what has happened since the page was loaded. Text contains no
// numbers, because a screen reader would repeat the text whenever a number changed. Refresh is the
// URL to poll. Its parameters hold the current counts, as the baseline for later notices.
type changeNotice struct {
	Text    string
	Refresh template.URL
}

// newChangeNotice compares the report's counts with the baseline counts from the polled URL. Either
// argument can be nil.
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

// A watchedCount is a number with the notice to show when the number grows.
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
		{"silent", "Some queues could not be counted.", int64(len(report.Uncounted))},
		{"failed", "More messages have failed.", failed},
		{"parked", "More messages are parked.", optional.OrZero(report.Parking.Ready)},
		{"paused", "A queue was paused.", paused},
		{"resumed", "A pause has ended.", -paused},
	}
}

// serveLiveUpdate answers a poll from page.js. Only pages with a dashboard send the parameter
// "period".
func (h *handler) serveLiveUpdate(w http.ResponseWriter, r *request) {
	waitForExtras := h.startLoadingExtras(r.Context(), optionalDataTimeout)
	report, err := h.queueCounts(r.Context())
	if err != nil {
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	l := liveUpdate{
		Environment: h.environment(),
		Notice:      newChangeNotice(report, r.Form),
		Links:       h.navLinks(report, waitForExtras()),
		Waiting:     newWaitingSummary(report),
	}
	if r.Form.Has("period") {
		l.Dashboard = h.newDashboard(r, report, waitForExtras, r.FormValue("name"))
	}
	_, _ = w.Write(render("live", l))
}

// queueCounts returns a report with the queues' lengths. The report is cached for a second, so that
// the load on the broker does not grow with the number of open pages.
func (h *handler) queueCounts(ctx context.Context) (*ops.Report, error) {
	return h.askBroker(ctx, h.glance)
}

func (h *handler) glance(ctx context.Context) (*ops.Report, error) {
	unlock, err := h.taskLocks.lock(ctx, "glance", lockTimeout)
	if err != nil {
		return nil, err
	}
	defer unlock()
	return h.countsCache.getFresh(ctx, func(ctx context.Context) (*ops.Report, error) {
		report, err := h.Operator.Glance(ctx)
		if err != nil {
			return nil, err
		}
		h.lastReport.Store(report)
		return report, nil
	})
}

// queueCountsForPage calls queueCounts, and saves the report in r so that the page header shows the
// same numbers as the content.
func (h *handler) queueCountsForPage(r *request) (report *ops.Report, err error) {
	r.runWithProgress("Asking the broker.", func() { report, err = h.queueCounts(r.Context()) })
	r.brokerReport = report
	return report, err
}

// brokerTimeout limits the whole wait for a report, including the wait for other requests. Users
// with a slow broker get more time by raising the DialTimeout.
func (h *handler) brokerTimeout() time.Duration {
	dial := inside.Of(h.Operator).DialTimeout(h.Operator)
	return max(15*time.Second, dial+dial/2)
}

// askBroker gives the function ask a budget of brokerTimeout.
func (h *handler) askBroker(ctx context.Context, ask func(context.Context) (*ops.Report, error)) (*ops.Report, error) {
	ctx, cancel := deadline.WithBudget(ctx, h.brokerTimeout())
	defer cancel()
	report, err := ask(ctx)
	if errors.As(err, new(deadline.Error)) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded) {
		err = fmt.Errorf("the broker has not answered in time: %w", err)
	}
	return report, err
}
