package ladderui

import (
	"context"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

// A pageHeader is the template data for the title and navigation of every page.
type pageHeader struct {
	Title       string // "" if the page calls writeLateTitle
	Environment environment
	Links       []navLink
	ReadOnly    bool
	// NeedsScriptEarly is true if the script must run while the page loads: see page.js and
	// slowoverview.js.
	NeedsScriptEarly bool
}

// An environment identifies the installation, so that users don't mistake production for staging.
// Cluster and VHost are empty until the broker has answered once.
type environment struct{ Cluster, VHost, Ladder string }

func (h *handler) environment() environment {
	p := environment{Ladder: h.Operator.Ladder().String()}
	if report := h.lastReport.Load(); report != nil {
		p.Cluster = report.Broker.Cluster
		p.VHost = report.VHost
	}
	return p
}

// A link points to another page. Name is the relative URL.
type link struct{ Name, Title string }

// A navLink is a link in the navigation, with a number beside it, such as the number of failed
// messages. Count is that number, or "". Class is the number's CSS class.
type navLink struct {
	link
	Count, Class string
	IsUnknown    bool // the number is still loading, or could not be read
	Current      bool
}

const (
	// headerTimeout is how long a page waits for the counts in its navigation.
	headerTimeout = 700 * time.Millisecond
	// If the counts take longer, the page shows earlier ones up to this age, until it renews them.
	maxMenuCountsAge = time.Minute
)

func (h *handler) newPageHeader(r *request, name string) pageHeader {
	waitForExtras := h.startLoadingExtras(r.Context(), headerTimeout)
	counts := h.menuCounts(r)
	findings := r.findingCount
	if showsFindings := name == "" || name == "findings"; !showsFindings {
		findings = h.recentFindingCount()
	}
	f := pageHeader{
		Title:            pageTitle(r, name),
		Environment:      h.environment(),
		Links:            h.navLinks(counts, findings, waitForExtras()),
		ReadOnly:         !r.mayChange,
		NeedsScriptEarly: r.isPost() || name == "",
	}
	for i, l := range f.Links {
		f.Links[i].Current = l.Name == h.navSection(r, name)
	}
	return f
}

// menuCounts returns a report for the navigation, or nil. It fetches one if the request has none
// yet, but not while the request shows a progress text: a scan may be running, and the lengths
// would miss the scan's unacked messages. The handler's first fetch is never skipped, because it
// supplies the names of the cluster and the vhost.
func (h *handler) menuCounts(r *request) *ops.Report {
	if r.brokerReport != nil {
		return r.brokerReport
	}
	if !r.writingProgress || h.lastReport.Load() == nil {
		ctx, cancel := context.WithTimeout(r.Context(), headerTimeout)
		defer cancel()
		r.brokerReport, _ = h.queueCounts(ctx) // pages that need the broker report the error themselves
		if r.brokerReport != nil {
			return r.brokerReport
		}
	}
	if recent := h.recentCounts.Load(); recent != nil && time.Since(recent.at) < maxMenuCountsAge {
		return recent.report
	}
	return nil
}

// pageTitle returns the title and heading of a page, or "" if the page calls writeLateTitle.
func pageTitle(r *request, name string) string {
	title := pages[name].title
	switch {
	case name == "message":
		return ""
	case name == "queue" && r.FormValue("name") != "":
		return title + " " + humanize.Shorten(r.FormValue("name"), 255)
	case name == "messages" && r.FormValue("queue") != "":
		return title + " in " + humanize.Shorten(r.FormValue("queue"), 255)
	}
	return title
}

// writeLateTitle writes the title and heading of a page that learns its subject only after it has
// sent the header and a progress text. Browsers accept a title element in the body, if the head has
// none.
func (h *handler) writeLateTitle(r *request, title string) {
	r.write("late title", pageHeader{Title: title, Environment: h.environment()})
}

// navSection returns the name of the navigation link to highlight for a page.
func (h *handler) navSection(r *request, name string) string {
	switch name {
	case "messages", "message", "confirm":
		if r.FormValue("queue") == h.Operator.Ladder().ParkingQueue() {
			return "parked"
		}
		return "failed"
	case "prefix", "add":
		return "timers"
	case "queue":
		return ""
	}
	return name
}

// navLinks returns the navigation links with their counts. The pointers can be nil.
func (h *handler) navLinks(report *ops.Report, findings *findingCount, s extras) (links []navLink) {
	counts := map[string]*int64{"retrying": nil, "failed": nil, "parked": nil, "timers": nil, "schedules": nil, "findings": nil}
	if report != nil {
		counts["failed"] = overview.CountFailed(report)
		counts["parked"] = overview.CountParked(report)
	}
	if s.Journal != nil {
		counts["retrying"] = new(int64(s.Journal.Retrying))
	}
	if s.TimerSummary != nil {
		counts["timers"] = new(int64(s.TimerSummary.Timers))
		counts["schedules"] = new(int64(s.TimerSummary.Schedules))
	}
	canBeBad := []string{"failed", "parked"}
	if findings != nil {
		counts["findings"] = new(int64(findings.findings))
		if findings.hasProblems {
			canBeBad = append(canBeBad, "findings")
		}
	}
	for _, name := range []string{"", "explain", "retrying", "failed", "parked", "timers", "schedules", "history", "findings"} {
		l := navLink{link: link{name, pages[name].title}}
		n, hasCount := counts[name]
		l.IsUnknown = hasCount && n == nil
		if n != nil {
			l.Count = humanize.Number(*n)
			if *n > 0 && slices.Contains(canBeBad, name) {
				l.Class = "bad"
			}
			if *n > 0 && name == "retrying" {
				l.Class = "warn"
			}
		}
		if h.hasPage(name) {
			links = append(links, l)
		}
	}
	return links
}
