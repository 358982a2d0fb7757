package cron

import (
	"errors"
	"fmt"
	"strings"
	"time"
)

// A date describes a day within its month, for matching the day-of-month and weekday fields.
type date struct {
	day, weekday int
	lastDay      int // the number of days in the month
}

func monthLength(year int, month time.Month) int {
	return time.Date(year, month+1, 0, 0, 0, 0, 0, time.UTC).Day()
}

func (s Schedule) matchesDate(d date) bool {
	if s.eitherDay {
		return s.days.match(d) || s.weekdays.match(d)
	}
	return s.days.match(d) && s.weekdays.match(d)
}

// matchesAnyDate reports whether the schedule ever runs. It tries each month with each starting
// weekday, in a leap year and in a common year. All these combinations occur within 40 years.
func (s Schedule) matchesAnyDate() bool {
	const (
		leapYear   = 2000
		commonYear = 2001
	)
	for month := time.January; month <= time.December; month++ {
		if !s.months.has(int(month)) {
			continue
		}
		if s.matchesAnyDay(monthLength(leapYear, month)) || s.matchesAnyDay(monthLength(commonYear, month)) {
			return true
		}
	}
	return false
}

func (s Schedule) matchesAnyDay(last int) bool {
	for shift := range 7 {
		for day := 1; day <= last; day++ {
			if s.matchesDate(date{day, (day + shift) % 7, last}) {
				return true
			}
		}
	}
	return false
}

// A daySet has days that count from the start of a month, and days that count back from its end.
type daySet struct{ fromStart, fromEnd bitSet }

func (s daySet) has(day, last int) bool {
	if day < 1 || day > last {
		return false
	}
	return s.fromStart.has(day) || s.fromEnd.has(last-day)
}

// days is the parsed day-of-month field.
type days struct {
	daySet
	// nearestWorkday has items such as 15W, which means the workday (Monday to Friday) that is
	// nearest to the 15th, within the same month.
	nearestWorkday daySet
}

func (s days) match(d date) bool {
	if s.has(d.day, d.lastDay) {
		return true
	}
	near := func(shift int) bool { return s.nearestWorkday.has(d.day+shift, d.lastDay) }
	switch time.Weekday(d.weekday) {
	case time.Saturday, time.Sunday:
		return false
	case time.Friday:
		// A Sunday that ends the month moves back to Friday.
		replacesSunday := d.day+2 == d.lastDay && near(2)
		return near(0) || near(1) || replacesSunday
	case time.Monday:
		// A Saturday that begins the month moves on to Monday.
		replacesSaturday := d.day-2 == 1 && near(-2)
		return near(0) || near(-1) || replacesSaturday
	default:
		return near(0)
	}
}

// add parses one item of a comma-separated list, and adds it to s. The item is a value, a range, or
// has a form like L (the last day), L-2, 15W, LW or L-2W.
func (s *days) add(item string) error {
	text, near := strings.CutSuffix(strings.ToUpper(item), "W")
	into := &s.daySet
	if near {
		into = &s.nearestWorkday
	}
	offset, fromLast := strings.CutPrefix(text, "L-")
	switch {
	case text == "L":
		into.fromEnd |= 1
	case fromLast:
		n, ok := parseNumber(offset, 0, 30)
		if !ok {
			return errors.New("must have a number from 0 to 30 after L-; L-2 is two days before the last day")
		}
		into.fromEnd |= 1 << n
	case near:
		n, ok := dayField.parseValue(text)
		if !ok {
			return errors.New("must have a single day before W, such as 15W; for Monday to Friday, use MON-FRI as the weekday")
		}
		into.fromStart |= 1 << n
	default:
		return dayField.addTo(&into.fromStart)(item)
	}
	return nil
}

// weekdays is the parsed weekday field. Bit 7*n+d stands for weekday d, where Sunday is 0. An n
// from 0 to 4 means the first to fifth such weekday of a month, and n == lastWeek means the last.
// For example, bit 8 is the second Monday.
type weekdays bitSet

const (
	lastWeek = 5
	allWeeks = 1 | 1<<7 | 1<<14 | 1<<21 | 1<<28 // the bits of all Sundays; shift left for other days
)

func (s weekdays) match(d date) bool {
	week := (d.day - 1) / 7
	if bitSet(s).has(week*7 + d.weekday) {
		return true
	}
	inLastWeek := d.day+7 > d.lastDay
	return inLastWeek && bitSet(s).has(lastWeek*7+d.weekday)
}

// adder returns a function that adds a list item to s. The item is a value, a range, or has a form
// like FRIL (the last Friday) or MON#2 (the second Monday). f.min is the number for Sunday.
func (s *weekdays) adder(f field) func(item string) error {
	return func(item string) error {
		name, ordinal, nth := strings.Cut(item, "#")
		if before, last := strings.CutSuffix(strings.ToUpper(item), "L"); last && !nth {
			if weekday, ok := f.parseValue(before); ok {
				*s |= 1 << (lastWeek*7 + f.wrap(weekday) - f.min)
				return nil
			}
		}
		if !nth {
			values, err := f.parseItem(item)
			*s |= weekdays(values>>f.min) * allWeeks
			return err
		}
		weekday, ok := f.parseValue(name)
		if !ok {
			return errors.New("# must follow a single weekday, such as MON#2; the first working day is 1W as the day of month")
		}
		week, ok := parseNumber(ordinal, 1, 5)
		if !ok {
			return fmt.Errorf("must have a number from 1 to 5 after #; the last one in a month is %.3sL", f.names[f.wrap(weekday)-f.min])
		}
		*s |= 1 << ((week-1)*7 + f.wrap(weekday) - f.min)
		return nil
	}
}

// String lists the weekdays by name, because names mean the same in all cron dialects.
func (s weekdays) String() string {
	var items []string
	for i := range 7 {
		weekday := (i + 1) % 7 // from Monday on
		name := weekdayField.names[weekday][:3]
		weeks := bitSet(s) >> weekday
		if weeks&allWeeks == allWeeks {
			items = append(items, name)
			continue
		}
		for week, suffix := range [...]string{"#1", "#2", "#3", "#4", "#5", "L"} {
			if weeks.has(week * 7) {
				items = append(items, name+suffix)
			}
		}
	}
	return strings.Join(items, ",")
}
