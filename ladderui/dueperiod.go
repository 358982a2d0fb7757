package ladderui

import (
	"fmt"
	"html/template"
	"time"

	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/timer"
)

// A duePeriod is a tab, such as "Tomorrow", that filters timers by due time. Its URL contains the
// period's name instead of dates, because the dates depend on the browser's time zone and on the
// day of the click.
type duePeriod struct {
	Title   string
	Link    template.URL
	Current bool
}

// selectPeriod sets p.Filter and p.Periods. A named period overrides p.Since and p.Until. It
// returns the current time in the user's time zone.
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
