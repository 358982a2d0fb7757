package ladderui

import (
	"html/template"
	"net/http"
	"net/url"
	"strconv"
	"strings"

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
