package ladderui

import (
	"html/template"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/ops"
)

// A period is the past that the charts of a page show.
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

// ForBacklogs returns the period of the queues' lengths, which the broker keeps for an hour.
func (p period) ForBacklogs() period {
	if p.Length > time.Hour {
		return periods[1]
	}
	return p
}

// edges returns the edges of the bars. The last bar covers now.
func (p period) edges(now time.Time) []time.Time {
	return evenEdges(now.Truncate(p.barLength).Add(p.barLength-p.Length), p.barLength, int(p.Length/p.barLength))
}

// failureChart counts failed attempts. Their own periods must fit into the bars.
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
