package cron

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"pgregory.net/rapid"
)

// A model is a random schedule that shares no code with Schedule.
type model struct {
	text                                      string
	second, minute, hour, day, month, weekday term
}

// A term is a field or one of its items.
type term struct {
	text   string
	allows func(clock time.Time) bool
}

var star = term{"*", func(time.Time) bool { return true }}

func (m model) matchesMinute(clock time.Time) bool {
	if !m.minute.allows(clock) || !m.hour.allows(clock) || !m.month.allows(clock) {
		return false
	}
	if strings.ContainsAny(m.day.text[:1]+m.weekday.text[:1], "*?") {
		return m.day.allows(clock) && m.weekday.allows(clock)
	}
	return m.day.allows(clock) || m.weekday.allows(clock)
}

func (m model) hourly() bool {
	for hour := range 24 {
		if !m.hour.allows(defaultOrigin.Add(time.Duration(hour) * time.Hour)) {
			return false
		}
	}
	return true
}

func exactly(value int, part func(time.Time) int) term {
	return term{strconv.Itoa(value), func(clock time.Time) bool { return part(clock) == value }}
}

// A dial has the values of a field.
type dial struct {
	first, last int
	part        func(time.Time) int
	name        func(value int) string
}

var (
	secondDial  = dial{0, 59, time.Time.Second, strconv.Itoa}
	minuteDial  = dial{0, 59, time.Time.Minute, strconv.Itoa}
	hourDial    = dial{0, 23, time.Time.Hour, strconv.Itoa}
	dayDial     = dial{1, 31, time.Time.Day, strconv.Itoa}
	monthDial   = dial{1, 12, func(t time.Time) int { return int(t.Month()) }, func(n int) string { return time.Month(n).String()[:3] }}
	weekdayDial = dial{0, 6, func(t time.Time) int { return int(t.Weekday()) }, func(n int) string { return time.Weekday(n).String()[:3] }}
)

// walk returns the term that allows each step-th value on the way from one value to another.
func (d dial) walk(text string, from, to, step int) term {
	var values []int
	for value, i := from, 0; ; value, i = value+1, i+1 {
		if value > d.last {
			value = d.first
		}
		if i%step == 0 {
			values = append(values, value)
		}
		if value == to {
			return term{text, func(clock time.Time) bool { return slices.Contains(values, d.part(clock)) }}
		}
	}
}

// item draws an item that allows the value from, unless it begins with *.
func (d dial) item(t *rapid.T, from, forms int) term {
	to, step := rapid.IntRange(d.first, d.last).Draw(t, "to"), rapid.IntRange(1, d.last).Draw(t, "step")
	switch rapid.IntRange(0, forms-1).Draw(t, "form") {
	case 0:
		return d.walk(d.name(from), from, from, 1)
	case 1:
		return d.walk(d.name(from)+"-"+d.name(to), from, to, 1)
	case 2:
		return d.walk(fmt.Sprintf("%s-%s/%d", d.name(from), d.name(to), step), from, to, step)
	case 3:
		return d.walk(fmt.Sprintf("%s/%d", d.name(from), step), from, d.last, step)
	}
	return d.walk(fmt.Sprintf("*/%d", step), d.first, d.last, step)
}

// list draws a field with up to most items.
func list(t *rapid.T, most int, item func() term) term {
	var items []term
	var texts []string
	for range rapid.IntRange(0, most).Draw(t, "items") {
		items = append(items, item())
		texts = append(texts, items[len(items)-1].text)
	}
	if len(items) == 0 {
		return star
	}
	return term{strings.Join(texts, ","), func(clock time.Time) bool {
		return slices.ContainsFunc(items, func(item term) bool { return item.allows(clock) })
	}}
}

// shift returns a reading of the clock up to three units away from near.
func shift(t *rapid.T, near time.Time, unit time.Duration) time.Time {
	return clockAt(near).Add(time.Duration(rapid.IntRange(-2, 3).Draw(t, "shift")) * unit)
}

// drawModel prefers the values that the clock shows around a time.
func drawModel(t *rapid.T, near time.Time) model {
	sixty := rapid.OneOf(rapid.IntRange(0, 59), rapid.SampledFrom([]int{0, 29, 30, 45, 59}))
	m := model{
		second: exactly(0, time.Time.Second),
		minute: list(t, 3, func() term { return minuteDial.item(t, sixty.Draw(t, "minute"), 5) }),
		hour:   list(t, 3, func() term { return hourDial.item(t, shift(t, near, time.Hour).Hour(), 5) }),
	}
	seconds := rapid.Bool().Draw(t, "seconds")
	if seconds {
		m.second = list(t, 2, func() term { return secondDial.item(t, sixty.Draw(t, "second"), 5) })
	}
	m.drawDates(t, near, seconds)
	return m
}

// drawDates draws the other fields and writes the text. One date near the given one matches, or
// else the day is plain, so that the schedule has runs.
func (m *model) drawDates(t *rapid.T, near time.Time, seconds bool) {
	date := shift(t, near, 24*time.Hour)
	plainDay := func() term { return dayDial.item(t, date.Day(), 5) }
	plainWeekday := func() term { return weekdayDial.item(t, int(date.Weekday()), 3) } // Spring differs in the other forms
	m.day, m.weekday = star, star
	m.month = list(t, 1, func() term { return monthDial.item(t, int(date.Month()), 4) })
	switch other := (term{rapid.SampledFrom([]string{"*", "?"}).Draw(t, "any"), star.allows}); rapid.IntRange(0, 3).Draw(t, "dates") {
	case 0:
		m.day, m.weekday = list(t, 2, func() term { return specialDay(t, date, plainDay) }), other
	case 1:
		m.day, m.weekday = other, list(t, 2, func() term { return specialWeekday(t, date, plainWeekday) })
	case 2:
		if !seconds {
			m.day, m.weekday = list(t, 2, plainDay), list(t, 2, plainWeekday)
		}
	}
	m.text = strings.Join([]string{m.minute.text, m.hour.text, m.day.text, m.month.text, m.weekday.text}, " ")
	if seconds {
		m.text = m.second.text + " " + m.text
	}
}

// daysLeft counts the days that follow a date in its month.
func daysLeft(date time.Time) (n int) {
	for date.AddDate(0, 0, n+1).Month() == date.Month() {
		n++
	}
	return n
}

func specialDay(t *rapid.T, date time.Time, plain func() term) term {
	day, left := exactly(date.Day(), time.Time.Day), daysLeft(date)
	switch rapid.IntRange(0, 3).Draw(t, "day") {
	case 0:
		return plain()
	case 1:
		day = term{"L", func(clock time.Time) bool { return daysLeft(clock) == 0 }}
	case 2:
		day = term{fmt.Sprint("L-", left), func(clock time.Time) bool { return daysLeft(clock) == left }}
	}
	if day.text[0] == 'L' && rapid.Bool().Draw(t, "exact") {
		return day
	}
	return term{day.text + "W", func(clock time.Time) bool {
		for _, away := range []int{-2, -1, 0, 1, 2} {
			if named := clock.AddDate(0, 0, away); day.allows(named) && nearestWorkday(named).Equal(clock) {
				return true
			}
		}
		return false
	}}
}

func nearestWorkday(date time.Time) time.Time {
	for _, away := range []int{0, -1, 1, -2, 2} {
		if d := date.AddDate(0, 0, away); d.Month() == date.Month() && d.Weekday() != time.Saturday && d.Weekday() != time.Sunday {
			return d
		}
	}
	return time.Time{}
}

func specialWeekday(t *rapid.T, date time.Time, plain func() term) term {
	name, nth := weekdayDial.name(int(date.Weekday())), rapid.IntRange(1, 5).Draw(t, "nth")
	inMonth := func(clock time.Time, weeks int) bool { return clock.AddDate(0, 0, 7*weeks).Month() == clock.Month() }
	switch rapid.IntRange(0, 2).Draw(t, "weekday") {
	case 0:
		return plain()
	case 1:
		return term{name + "L", func(clock time.Time) bool { return clock.Weekday() == date.Weekday() && !inMonth(clock, 1) }}
	}
	return term{fmt.Sprint(name, "#", nth), func(clock time.Time) bool {
		return clock.Weekday() == date.Weekday() && inMonth(clock, 1-nth) && !inMonth(clock, -nth)
	}}
}

// drawDays draws an interval in days.
func drawDays(t *rapid.T, near time.Time) model {
	days := rapid.IntRange(1, 3).Draw(t, "days")
	first, text := time.Date(2023, time.January, 1, 0, 0, 0, 0, time.UTC), fmt.Sprintf("@every %dd", days)
	starts := near.Year() > 1970 && rapid.Bool().Draw(t, "starts")
	if starts {
		first = shift(t, near, time.Hour).AddDate(0, 0, rapid.IntRange(-300, 1).Draw(t, "first")).
			Add(time.Duration(rapid.IntRange(0, 3599).Draw(t, "second")) * time.Second)
		text += " from " + first.Format(time.DateTime)
	}
	midnight := first.Truncate(24 * time.Hour)
	return model{
		text: text, month: star, weekday: star,
		second: exactly(first.Second(), time.Time.Second), minute: exactly(first.Minute(), time.Time.Minute), hour: exactly(first.Hour(), time.Time.Hour),
		day: term{"n", func(clock time.Time) bool {
			passed := int(clock.Truncate(24*time.Hour).Sub(midnight).Hours()) / 24
			return passed%days == 0 && (passed >= 0 || !starts)
		}},
	}
}

// drawElapsed draws an interval in minutes, and returns its runs from begin until end.
func drawElapsed(t *rapid.T, begin, end time.Time) (text string, runs []time.Time) {
	length := time.Duration(rapid.IntRange(1, 3000).Draw(t, "minutes")) * time.Minute
	first := time.Date(2023, time.January, 1, 0, 0, 0, 0, begin.Location())
	for at := begin; at.Before(end); at = at.Add(time.Minute) {
		if at.Sub(first)%length == 0 {
			runs = append(runs, at)
		}
	}
	return "@every " + length.String(), runs
}
