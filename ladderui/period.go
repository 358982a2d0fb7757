package ladderui

import (
	"html/template"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/ops"
)

// A period is the time range of a page's charts, such as the last hour.
type period struct {
	Name, Title       string
	Length, barLength time.Duration
}

var periods = [...]period{
	{"10m", "10 minutes", 10 * time.Minute, 10 * time.Second},
	{"hour", "hour", time.Hour, time.Minute},
	{"day", "day", 24 * time.Hour, time.Hour},
	{"week", "week", 7 * 24 * time.Hour, 3 * time.Hour},
}

// requestedPeriod returns the period that a request names, or else the last hour.
func requestedPeriod(r *request) period {
	if i := slices.IndexFunc(periods[:], func(p period) bool { return p.Name == r.FormValue("period") }); i >= 0 {
		return periods[i]
	}
	return periods[1]
}

// ForBacklogs caps the period at an hour, because the broker keeps queue lengths only that long.
func (p period) ForBacklogs() period {
	if p.Length > time.Hour {
		return periods[1]
	}
	return p
}

// edges returns the start of each bar of a chart, and the end of the last bar, which contains now.
func (p period) edges(now time.Time) []time.Time {
	return evenEdges(now.Truncate(p.barLength).Add(p.barLength-p.Length), p.barLength, int(p.Length/p.barLength))
}

// failureChart charts the failed attempts for which keep returns true. The time bucket of each
// element of failures must lie within one bar.
func (p period) failureChart(now time.Time, failures []ops.Failures, keep func(ops.Failures) bool) chart {
	c := newChart("Failed attempts", p.edges(now), series{"retried", "warn"}, series{"given up", "bad"})
	for _, f := range failures {
		if keep(f) {
			c.add(f.From, 0, f.Retried+f.Postponed)
			c.add(f.From, 1, f.Failed)
			if f.Postponed > 0 && !f.From.Before(c.Bars[0].From) {
				c.Series[0].Name = "retried or postponed"
			}
		}
	}
	return c
}

// A tab is a link to the same page with another period.
type tab struct {
	Title   string
	Link    template.URL
	Current bool
}

// tabs returns a tab for each period. pairs are the page's other parameters.
func (p period) tabs(page string, pairs ...string) (all []tab) {
	for _, other := range periods {
		all = append(all, tab{other.Title, pageURL(page, append([]string{"period", other.Name}, pairs...)...), other == p})
	}
	return all
}
