package cron

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"
)

const (
	maxWeeks    = 1000
	maxInterval = maxWeeks * 7 * secondsPerDay
)

// origin is on the grid of each interval that names no first run, read on the clock of its zone. It
// is a Sunday, so that "@every 1w" is "@weekly". Stored schedules depend on it: never change it.
var origin = time.Date(2023, time.January, 1, 0, 0, 0, 0, time.UTC)

// A grid has the instants of an interval, in seconds since 1970. They depend on the expression and
// the zone alone, so nothing that happens later can shift them.
type grid struct {
	first, step int64
	starts      bool // there is no instant before first
	calendar    bool // the instants are readings of the zone's clock, not Unix times
}

// from returns the first instant at or after at.
func (g grid) from(at int64) int64 {
	if g.starts && at < g.first {
		return g.first
	}
	return at + ((g.first-at)%g.step+g.step)%g.step
}

// parseInterval parses the words after @every, such as "2w from 2027-01-04 09:00".
func parseInterval(words []string, zone *time.Location) (g grid, err error) {
	if len(words) == 0 || len(words) > 1 && !strings.EqualFold(words[1], "from") {
		return g, errors.New(`must be written like "@every 1h30m", or like "@every 2w from 2027-01-04 09:00"`)
	}
	if g.step, g.calendar, err = parseLength(words[0]); err != nil {
		return g, invalid("interval", words[0], err)
	}
	first := origin
	if g.starts = len(words) > 1; g.starts {
		if first, err = parseFirst(strings.Join(words[2:], " ")); err != nil {
			return g, err
		}
	}
	g.first = first.Unix()
	if !g.calendar { // the first run of a daily interval is the Unix time of that reading
		daily := Schedule{grid: grid{first: g.first, step: secondsPerDay, starts: true, calendar: true}, zone: zone}
		g.first = daily.Next(first.AddDate(0, 0, -2)).Unix()
	}
	return g, nil
}

var (
	calendarLength = regexp.MustCompile(`^(\d+)([dw])$`)
	withDays       = regexp.MustCompile(`^([\d.]+[wdhms])*[\d.]+[wd]([\d.]+[wdhms])*$`)
	withMonths     = regexp.MustCompile(`\d(?i:mo|y)`)

	errLength = fmt.Errorf("must be whole seconds, from 1s to %dw", maxWeeks)
)

// parseLength returns an interval's length in seconds, and whether it is in days or weeks.
func parseLength(word string) (seconds int64, calendar bool, err error) {
	text := strings.ToLower(word)
	length, err := time.ParseDuration(text)
	parts := calendarLength.FindStringSubmatch(text)
	switch {
	case withMonths.MatchString(word):
		return 0, false, errors.New("months and years have no fixed length; use @monthly, @yearly, or 5 fields that name the months")
	case err == nil && strings.Contains(word, "M"):
		return 0, false, errors.New("the unit M can mean minutes or months; write m for minutes, and for months use 5 fields that name them")
	case parts != nil:
		days, ok := number(parts[1], 1, maxWeeks*7)
		if !ok {
			return 0, false, errLength
		}
		if parts[2] == "w" {
			days *= 7
		}
		length = time.Duration(days) * secondsPerDay * time.Second
	case withDays.MatchString(text):
		return 0, false, errors.New("d and w follow the calendar, so they need a whole number and no other unit; write 10d, or for elapsed time 36h")
	case err != nil:
		return 0, false, errors.New("must be numbers with the units s, m, h, d or w, such as 45m, 1h30m or 2w")
	}
	if length < time.Second || length > maxInterval*time.Second || length%time.Second != 0 {
		return 0, false, errLength
	}
	return int64(length / time.Second), parts != nil, nil
}

// parseFirst returns the reading of the clock at an interval's first run, as a time in UTC.
func parseFirst(text string) (time.Time, error) {
	spaced := strings.Replace(strings.ToUpper(text), "T", " ", 1)
	for _, layout := range []string{time.DateOnly, "2006-01-02 15:04", time.DateTime} {
		if first, err := time.Parse(layout, spaced); err == nil && first.Nanosecond() == 0 && first.Year() >= 1970 && first.Year() < 3000 {
			return first, nil
		}
	}
	return time.Time{}, invalid("from", text, errors.New("must be a date from 1970 to 2999, such as 2027-01-04 or 2027-01-04 09:00; "+
		"it has no offset, because it is read in Zone"))
}
