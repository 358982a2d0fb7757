package ladderui

import (
	"fmt"
	"html/template"
	"time"

	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/timer"
)

// A duePeriod is a quick link to what is due in a period. The link has the period's name, not its
// dates: those depend on the zone that page.js adds, and on the day of the click.
type duePeriod struct {
	Title   string
	Link    template.URL
	Current bool
}

// selectPeriod sets the filter and the quick links. A period's name replaces Since and Until. It
// returns the time in the reader's zone.
func (p *timerPage) selectPeriod(name string) (now time.Time, err error) {
	zone, err := parseZone(p.Zone)
	if err != nil {
		p.Zone = "" // the form would repeat it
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
			p.Since, p.Until, known = period.since, period.until, true
		}
	}
	for _, period := range periods {
		link := p.First("since", "", "until", "", "period", period.name)
		p.Periods = append(p.Periods, duePeriod{period.title, link, p.Since == period.since && p.Until == period.until})
	}
	if !known {
		return now, fmt.Errorf("period %.100q: must be hour, today, tomorrow or week", name)
	}
	p.Filter = timer.Filter{Destination: p.Destination, Contains: p.Search, Unsendable: p.Unsendable}
	p.Filter.Since, p.Filter.Until, err = commandline.ParseComingPeriod(p.Since, p.Until, zone, now)
	return now, err
}
