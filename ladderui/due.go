package ladderui

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/timer"
)

// A timerSummary holds the total numbers of timers and schedules, and a chart of the next 24 hours.
type timerSummary struct {
	Timers, Schedules int
	DayChart          chart
	countedAt         time.Time
}

func (h *handler) loadTimerSummary(ctx context.Context) (timerSummary, error) {
	day := hourlyChart(&listing{pageName: "timers"}, time.Now().UTC())
	totals, err := h.Timers.CountDue(ctx, h.Database, timer.Filter{})
	if err != nil {
		return timerSummary{}, err
	}
	schedules, err := h.fillDueCharts(ctx, timer.Filter{}, &day)
	return timerSummary{totals[0], schedules, day, time.Now()}, err
}

// Indexes of the two series in a chart from newDueChart.
const (
	timerSeries = iota
	runSeries
)

func newDueChart(title string, edges []time.Time) chart {
	return newChart(title, edges, series{"timers", "main"}, series{"scheduled runs", "second"})
}

// hourlyChart returns an empty chart of the next 24 hours. The bars are aligned to full hours in
// now.Location(), so the first and the last bar can be shorter.
func hourlyChart(l *listing, now time.Time) chart {
	const bars = 25 // the first and the last bar add up to one hour
	now = now.Truncate(time.Minute)
	startOfHour := now.Add(-time.Duration(now.Minute()) * time.Minute)
	edges := evenEdges(startOfHour, time.Hour, bars)
	edges[0] = now.UTC()
	edges[bars] = now.Add(24 * time.Hour).UTC()
	edges = slices.CompactFunc(edges, time.Time.Equal)
	c := newDueChart("Due in the next 24 hours: timers and schedules", edges)
	typed := func(at time.Time) string { return at.In(now.Location()).Format(commandline.WithOffset) }
	for i := range c.Bars {
		c.Bars[i].Link = l.First("since", typed(edges[i]), "until", typed(edges[i+1]))
	}
	return c
}

// dailyChart returns an empty chart of today and the following 29 days, in now.Location().
func dailyChart(l *listing, now time.Time) chart {
	edges := make([]time.Time, 31)
	for i := range edges {
		start, _ := commandline.ParseTime(dateAfter(now, i), now.Location()) // handles days on which DST skips midnight
		edges[i] = start.In(now.Location())
	}
	zone := now.Location().String()
	c := newDueChart("Next 30 days ("+zone+")", edges)
	for i := range c.Bars {
		c.Bars[i].Link = l.First("since", dateAfter(now, i), "until", dateAfter(now, i), "zone", zone)
	}
	return c
}

// dateAfter adds a number of days to the current date, and returns the result as YYYY-MM-DD.
func dateAfter(now time.Time, days int) string {
	return time.Date(now.Year(), now.Month(), now.Day()+days, 0, 0, 0, 0, time.UTC).Format(time.DateOnly)
}

// fillDueCharts counts the timers and scheduled runs that match the filter, and adds them to the
// charts. It returns the number of matching schedules. The charts' time range replaces filter.Since
// and filter.Until.
func (h *handler) fillDueCharts(ctx context.Context, filter timer.Filter, charts ...*chart) (schedules int, err error) {
	var edges []time.Time
	for _, c := range charts {
		for _, b := range c.Bars {
			edges = append(edges, b.From)
		}
		edges = append(edges, c.end)
	}
	slices.SortFunc(edges, time.Time.Compare)
	edges = slices.CompactFunc(edges, time.Time.Equal)
	last := len(edges) - 1
	filter.Since, filter.Until = edges[0], edges[last]
	timers, err := h.Timers.CountDue(ctx, h.Database, filter, edges[1:last]...)
	if err != nil {
		return 0, err
	}
	forecast, err := h.Timers.Forecast(ctx, h.Database, filter, edges[1:last]...)
	if err != nil {
		return 0, err
	}
	for _, c := range charts {
		for i, from := range edges[:last] {
			c.add(from, timerSeries, timers[i])
			c.add(from, runSeries, forecast.Runs[i])
		}
		if forecast.Incomplete {
			c.Series[runSeries].Name = "scheduled runs, at least"
		}
	}
	return forecast.Schedules, nil
}

// selectPeriod sets p.Filter and the tabs in p.Periods, and returns the current time in the user's
// time zone. If a period such as "today" is named, it overrides p.Since and p.Until. In those two
// fields, it replaces "now" and a time of day with a timestamp.
func (p *timerPage) selectPeriod(name string) (now time.Time, err error) {
	zone, err := parseZone(p.Zone)
	if err != nil {
		p.Zone = "" // otherwise the form would submit the invalid zone again
		return now, err
	}
	now = time.Now().In(zone)
	today, tomorrow := dateAfter(now, 0), dateAfter(now, 1)
	periods := []struct{ name, title, since, until string }{
		{"", "All", "", ""},
		{"hour", "Next hour", "0s", "1h"},
		{"today", "Today", today, today},
		{"tomorrow", "Tomorrow", tomorrow, tomorrow},
		{"week", "Next 7 days", "0s", "7d"},
	}
	known := name == ""
	for _, period := range periods[1:] {
		if period.name == name {
			p.Since, p.Until = period.since, period.until
			known = true
		}
	}
	for _, period := range periods {
		// Link to the period by name and not by dates, because the dates depend on the browser's
		// time zone and on the day of the click.
		link := p.First("since", "", "until", "", "period", period.name)
		current := p.Since == period.since && p.Until == period.until
		p.Periods = append(p.Periods, tab{Title: period.title, Link: link, Current: current})
	}
	if !known {
		return now, fmt.Errorf("period %.100q: must be hour, today, tomorrow or week", name)
	}
	p.Filter = timer.Filter{Destination: p.Destination, Contains: p.Search, Unsendable: p.Unsendable}
	p.Filter.Since, p.Filter.Until, err = commandline.ParseComingPeriod(p.Since, p.Until, zone, now)
	if err != nil {
		return now, err
	}
	if !isDuration(p.Since) {
		p.Since, p.Filter.Since = toAbsoluteTime(p.Since, p.Filter.Since, zone)
	}
	if !isDuration(p.Until) {
		p.Until, p.Filter.Until = toAbsoluteTime(p.Until, p.Filter.Until, zone)
	}
	return now, nil
}

// isDuration reports whether a bound is a duration. The list of timers keeps durations in its
// links, so that "Next hour" moves with the clock. None of its buttons selects timers by time.
func isDuration(bound string) bool {
	_, err := commandline.ParseDuration(strings.TrimSuffix(bound, " ago"))
	return err == nil
}
