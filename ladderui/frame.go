package ladderui

import (
	"context"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/ops"
)

// A frame is the data for the head of each page.
type frame struct {
	Title    string
	Place    place
	Links    []navLink
	ReadOnly bool
}

// A place tells production from staging. Only Ladder is known without the broker.
type place struct{ Cluster, VHost, Ladder string }

func (h *handler) place() place {
	p := place{Ladder: h.Operator.Ladder().String()}
	if report := h.glances.known.Load(); report != nil {
		p.Cluster, p.VHost = report.Broker.Cluster, report.VHost
	}
	return p
}

// A link leads to another page.
type link struct{ Name, Title string }

// A navLink is a link of the navigation. Count is "" if it is unknown, and Class colours it.
type navLink struct {
	link
	Count, Class string
	Current      bool
}

// framePatience is how long a page waits for the numbers in its navigation. page.js adds those that
// come later.
const framePatience = 700 * time.Millisecond

// newFrame returns the frame of a page. It asks the broker only if the page has not, and holds no
// messages: they would be missing from the numbers.
func (h *handler) newFrame(r *request, name string) frame {
	aside := h.lookAside(r.Context(), framePatience)
	if r.seen == nil && (!r.busy || h.glances.known.Load() == nil) {
		ctx, cancel := context.WithTimeout(r.Context(), framePatience)
		defer cancel()
		r.seen, _ = h.glance(ctx) // the page reports a broker that it needs
	}
	f := frame{Title: pages[name].title, Place: h.place(), ReadOnly: !r.mayChange}
	f.Links = h.navigation(r.seen, aside())
	for i, l := range f.Links {
		f.Links[i].Current = l.Name == h.section(r, name)
	}
	return f
}

// section returns the page of the navigation that a page belongs to.
func (h *handler) section(r *request, name string) string {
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

// navigation returns the links with their counts. report can be nil.
func (h *handler) navigation(report *ops.Report, s sides) (links []navLink) {
	counts := map[string]*int64{}
	if report != nil {
		counts["failed"], counts["parked"] = failedIn(report), parkedIn(report)
	}
	if s.Journal != nil {
		counts["retrying"] = new(int64(s.Journal.Retrying))
	}
	if s.Outlook != nil {
		counts["timers"], counts["schedules"] = new(int64(s.Outlook.Timers)), new(int64(s.Outlook.Schedules))
	}
	if last := h.inspected.Load(); last != nil && time.Since(last.at) < oldestAnswer {
		counts["findings"] = new(int64(last.findings))
	}
	for _, name := range []string{"", "retrying", "failed", "parked", "timers", "schedules", "history", "findings", "explain"} {
		l := navLink{link: link{name, pages[name].title}}
		if n := counts[name]; n != nil {
			l.Count = number(*n)
			if *n > 0 && slices.Contains([]string{"failed", "parked", "findings"}, name) {
				l.Class = "bad"
			}
		}
		if h.has(name) {
			links = append(links, l)
		}
	}
	return links
}

// failedIn returns the number of failed messages, or nil if that is unknown.
func failedIn(report *ops.Report) *int64 {
	uncounted := func(q ops.FailedQueue) bool { return slices.Contains(report.Uncounted, q.Queue) }
	if report.FailedQueues == nil || slices.ContainsFunc(report.FailedQueues, uncounted) {
		return nil
	}
	var failed int64
	for _, q := range report.FailedQueues {
		failed += q.Ready + q.Unacknowledged
	}
	return &failed
}

func parkedIn(report *ops.Report) *int64 {
	return plus(report.Parking.Ready, report.Parking.Unacknowledged)
}
