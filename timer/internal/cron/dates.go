package cron

import (
	"errors"
	"fmt"
	"strings"
	"time"
)

// A date has what decides whether a day matches, apart from the month.
type date struct {
	day, weekday int
	lastDay      int // the last day of its month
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

// matchesAnyDate reports whether any date matches. Within 40 years, each month begins on each weekday, in
// a leap year and in another one.
func (s Schedule) matchesAnyDate() bool {
	for month := time.January; month <= time.December; month++ {
		if s.months.has(int(month)) && (s.matchesAnyDay(monthLength(2000, month)) || s.matchesAnyDay(monthLength(2001, month))) {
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
	return 1 <= day && day <= last && (s.fromStart.has(day) || s.fromEnd.has(last-day))
}

// days is the field for the day of month.
type days struct {
	daySet
	nearestWorkday daySet // the items with W, which mean the nearest day from Monday to Friday in the same month
}

func (s days) match(d date) bool {
	near := func(shift int) bool { return s.nearestWorkday.has(d.day+shift, d.lastDay) }
	switch time.Weekday(d.weekday) {
	case time.Saturday, time.Sunday:
		return s.has(d.day, d.lastDay)
	case time.Friday:
		return s.has(d.day, d.lastDay) || near(0) || near(1) || d.day+2 == d.lastDay && near(2)
	case time.Monday:
		return s.has(d.day, d.lastDay) || near(0) || near(-1) || d.day-2 == 1 && near(-2)
	default:
		return s.has(d.day, d.lastDay) || near(0)
	}
}

// add adds an item, which can also be L, L-2, 15W, LW or L-2W.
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

// weekdays is the field for the weekday. It has seven bits, from Sunday on, for the first such day
// in a month, seven for the second, and so on to the fifth. Seven more are for the last.
type weekdays bitSet

const (
	lastWeek = 5
	allWeeks = 1 | 1<<7 | 1<<14 | 1<<21 | 1<<28 // each Sunday
)

func (s weekdays) match(d date) bool {
	return bitSet(s).has((d.day-1)/7*7+d.weekday) || d.day+7 > d.lastDay && bitSet(s).has(lastWeek*7+d.weekday)
}

// adder returns a function that adds an item, which can also be FRIL or MON#2. In f, Sunday is min.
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

// String returns a list with names, which means the same in all programs.
func (s weekdays) String() string {
	var items []string
	for i := range 7 {
		weekday := (i + 1) % 7 // from Monday on
		name, weeks := weekdayField.names[weekday][:3], bitSet(s)>>weekday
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
