package ladderui

import (
	"html/template"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

// A chart is a stacked bar chart over consecutive time intervals.
type chart struct {
	Title  string
	Series []series
	Bars   []bar
	// IsGauge is true if the bars are samples, such as queue lengths, whose total is meaningless.
	IsGauge bool
	end     time.Time
}

// A series is a data series of a chart. Class is the CSS class of its colour: "main", "second",
// "warn" or "bad".
type series struct{ Name, Class string }

// A bar has a number for each series. Link is optional.
type bar struct {
	From   time.Time
	Values []int
	Link   template.URL
}

// newChart returns an empty chart. The edges are the start of each bar and the end of the last one.
// If each bar covers a day, the edges' time zone determines the dates on the labels.
func newChart(title string, edges []time.Time, series ...series) chart {
	c := chart{Title: title, Series: series, end: edges[len(edges)-1]}
	for _, from := range edges[:len(edges)-1] {
		c.Bars = append(c.Bars, bar{From: from, Values: make([]int, len(series))})
	}
	return c
}

// evenEdges returns the n+1 boundaries of n bars of equal length.
func evenEdges(from time.Time, length time.Duration, n int) (edges []time.Time) {
	for i := range n + 1 {
		edges = append(edges, from.Add(time.Duration(i)*length).UTC())
	}
	return edges
}

// add adds n to one series of the bar for the given time. It ignores times outside the chart.
func (c chart) add(at time.Time, series, n int) {
	i, begins := slices.BinarySearchFunc(c.Bars, at, func(b bar, at time.Time) int { return b.From.Compare(at) })
	if !begins {
		i--
	}
	if i >= 0 && at.Before(c.end) {
		c.Bars[i].Values[series] += n
	}
}

func (c chart) Total(series int) (total int) {
	for _, b := range c.Bars {
		total += b.Values[series]
	}
	return total
}

// Daily reports whether each bar covers a day. If not, page.js converts the chart's labels to the
// browser's time zone.
func (c chart) Daily() bool { return c.barLength() > 20*time.Hour }

func (c chart) barLength() time.Duration {
	return c.end.Sub(c.Bars[0].From) / time.Duration(len(c.Bars))
}

func (c chart) Label(b bar) string {
	switch {
	case c.Daily():
		return b.From.Format("Jan 2")
	case c.barLength() > time.Hour:
		return b.From.UTC().Format("Mon 15:04")
	}
	return b.From.UTC().Format("15:04")
}

// A chartLayout holds the SVG shapes of a chart. Coordinates are percentages, so that the chart
// fits any width without stretching its text.
type chartLayout struct {
	Top, Half int // labels at the top and the middle of the y axis
	Columns   []column
}

type column struct {
	Bar      bar
	X, Width string
	Segments []segment
	Labelled bool // the column has a label on the x axis
}

type segment struct{ Class, Y, Height string }

func (c chart) Layout() chartLayout {
	highest := 0
	for _, b := range c.Bars {
		highest = max(highest, sum(b.Values))
	}
	d := chartLayout{Half: roundUp((highest + 1) / 2)}
	d.Top = 2 * d.Half
	width := 100 / float64(len(c.Bars))
	for i, b := range c.Bars {
		col := column{Bar: b, X: formatPercent(width * float64(i)), Width: formatPercent(width * 0.86), Labelled: c.hasLabel(i)}
		y := 100.0
		for s, n := range b.Values {
			if n > 0 {
				height := max(1.5, 100*float64(n)/float64(d.Top)) // the minimum height keeps tiny values visible
				y -= height
				col.Segments = append(col.Segments, segment{c.Series[s].Class, formatPercent(y), formatPercent(height)})
			}
		}
		d.Columns = append(d.Columns, col)
	}
	return d
}

// hasLabel reports whether bar i is labelled on the x axis. Labels go on a few bars that start at
// round times. Bars near the right edge get no label, because the text would not fit.
func (c chart) hasLabel(i int) bool {
	if i > len(c.Bars)*9/10 {
		return false
	}
	if c.Daily() {
		return i%7 == 0
	}
	for _, every := range []time.Duration{2 * time.Minute, 15 * time.Minute, 6 * time.Hour, 48 * time.Hour} {
		if c.end.Sub(c.Bars[0].From) <= 5*every {
			return c.Bars[i].From.Sub(c.Bars[i].From.Truncate(every)) < c.barLength()
		}
	}
	return i == 0
}

// roundUp rounds n up to a positive number that suits an axis label, such as 8, 30 or 500.
func roundUp(n int) int {
	for power := 1; ; power *= 10 {
		for _, digit := range []int{1, 2, 3, 4, 5, 6, 8} {
			if digit*power >= n {
				return digit * power
			}
		}
	}
}

func formatPercent(x float64) string { return strconv.FormatFloat(x, 'f', 2, 64) + "%" }

func sum(values []int) (total int) {
	for _, n := range values {
		total += n
	}
	return total
}

// A sparkline is a small line chart without axes. Its vertical scale starts at zero.
type sparkline []int

// Points returns the points of an SVG polyline in a view box of 100 by 20.
func (s sparkline) Points() string {
	const (
		width    = 100
		baseline = 19 // the y of the value 0
		maxRise  = 18 // from the baseline to the top of the scale
	)
	var points []string
	top := max(10, slices.Max(s)) // a scale of at least 10 keeps a single message from looking like a spike
	steps := max(1, len(s)-1)
	for i, n := range s {
		x := width * float64(i) / float64(steps)
		y := baseline - maxRise*float64(n)/float64(top)
		points = append(points, strconv.FormatFloat(x, 'f', 1, 64)+","+strconv.FormatFloat(y, 'f', 1, 64))
	}
	return strings.Join(points, " ")
}

// Text describes the line for tooltips and screen readers.
func (s sparkline) Text() string {
	first := humanize.Number(s[0])
	last := humanize.Number(s[len(s)-1])
	peak := humanize.Number(slices.Max(s))
	return "from " + first + " to " + last + ", at most " + peak
}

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

// edges returns the boundaries of the period's bars. The last bar contains the current time.
func (p period) edges(now time.Time) []time.Time {
	return evenEdges(now.Truncate(p.barLength).Add(p.barLength-p.Length), p.barLength, int(p.Length/p.barLength))
}

func (p period) start(now time.Time) time.Time { return p.edges(now)[0] }

// failureChart returns a chart of the failures for which keep returns true. Each ops.Failures
// counts the failed attempts in a time interval, and that interval must lie within one bar.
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

// tabs returns a tab for each period. The name-value pairs are the page's other URL parameters.
func (p period) tabs(page string, pairs ...string) (all []tab) {
	for _, other := range periods {
		params := append([]string{"period", other.Name}, pairs...)
		all = append(all, tab{Title: other.Title, Link: pageURL(page, params...), Current: other == p})
	}
	return all
}
