package cron

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

const (
	maxExpression = 1000 // bytes
	maxQuoted     = 80   // characters of a value in an error
)

var shorthands = map[string]string{
	"@yearly":   "0 0 1 1 *",
	"@annually": "0 0 1 1 *",
	"@monthly":  "0 0 1 * *",
	"@weekly":   "0 0 * * 0",
	"@daily":    "0 0 * * *",
	"@midnight": "0 0 * * *",
	"@hourly":   "0 * * * *",
}

// A field describes one of the five words of an expression.
type field struct {
	name     string
	min, max int
	cycle    int      // the number of distinct values
	names    []string // of the values, from min on
}

var fields = [...]field{
	{name: "minute", max: 59, cycle: 60},
	{name: "hour", max: 23, cycle: 24},
	{name: "day of month", min: 1, max: 31, cycle: 31},
	{name: "month", min: 1, max: 12, cycle: 12, names: strings.Fields(
		"JANUARY FEBRUARY MARCH APRIL MAY JUNE JULY AUGUST SEPTEMBER OCTOBER NOVEMBER DECEMBER")},
	{name: "weekday", max: 7, cycle: 7, names: strings.Fields(
		"SUNDAY MONDAY TUESDAY WEDNESDAY THURSDAY FRIDAY SATURDAY")},
}

// quartz matches the items L, W and # of Quartz, such as L-2, 15W, FRIL and MON#2.
var quartz = regexp.MustCompile(`(?i)^(L-\d+|L?W|\d+W|(\d*|SUN|MON|TUE|WED|THU|FRI|SAT)L|\w+#\d)$`)

// Parse returns the schedule of a crontab(5) expression in a zone. The zone "" means UTC.
//
// A date matches if its day of month or its weekday does. If one of these two fields begins with
// "*", both must match: "0 0 */2 * MON" runs on Mondays with an odd date.
func Parse(expression, zone string) (Schedule, error) {
	s, err := parse(expression)
	if err != nil {
		return Schedule{}, invalid("Cron", expression, err)
	}
	if s.zone, err = Zone(zone); err != nil {
		return Schedule{}, err
	}
	return s, nil
}

func parse(expression string) (Schedule, error) {
	words, err := split(expression)
	if err != nil {
		return Schedule{}, err
	}
	var s Schedule
	for i, values := range []*set{&s.minutes, &s.hours, &s.days, &s.months, &s.weekdays} {
		if *values, err = fields[i].parseList(words[i]); err != nil {
			return Schedule{}, err
		}
	}
	s.eitherDay = words[2][0] != '*' && words[4][0] != '*'
	if !s.eitherDay && !s.hasDate() {
		return Schedule{}, invalid(fields[2].name, words[2],
			fmt.Errorf("never occurs in month %s", quote(words[3])))
	}
	return s, nil
}

// split returns the five words of an expression or of its shorthand.
func split(expression string) ([]string, error) {
	if len(expression) > maxExpression {
		return nil, fmt.Errorf("must be at most %d bytes", maxExpression)
	}
	const five = "must have 5 fields (minute, hour, day of month, month, weekday)"
	words := strings.Fields(expression)
	if len(words) == 0 {
		return nil, errors.New(five)
	}
	switch first := strings.ToLower(words[0]); {
	case strings.HasPrefix(first, "tz="), strings.HasPrefix(first, "cron_tz="):
		return nil, errors.New("must not name a time zone; use Zone")
	case first == "@reboot":
		return nil, errors.New("@reboot is not supported; a schedule must name times")
	case first == "@every":
		return nil, errors.New(`@every is not supported; use a step, such as "*/5 * * * *"`)
	case shorthands[first] != "" && len(words) > 1:
		return nil, fmt.Errorf("must have nothing after %s", first)
	case shorthands[first] != "":
		return strings.Fields(shorthands[first]), nil
	case first[0] == '@':
		return nil, errors.New("must be @yearly, @annually, @monthly, @weekly, @daily, @midnight, " +
			"@hourly or 5 fields")
	case len(words) < len(fields):
		return nil, fmt.Errorf("%s, not %d", five, len(words))
	case len(words) > len(fields):
		return nil, fmt.Errorf("%s, not %d; leave out seconds, year and command", five, len(words))
	}
	return words, nil
}

// hasDate reports whether one of the days occurs in one of the months. Weekdays do not matter:
// each date falls on each weekday within 40 years.
func (s Schedule) hasDate() bool {
	const leapYear = 2000
	for month := time.January; month <= time.December; month++ {
		last := time.Date(leapYear, month+1, 0, 0, 0, 0, 0, time.UTC).Day()
		if s.months.has(int(month)) && s.days.from(1, 32) <= last {
			return true
		}
	}
	return false
}

func (f field) parseList(list string) (set, error) {
	var all set
	for item := range strings.SplitSeq(list, ",") {
		if item == "" {
			return 0, invalid(f.name, list, errors.New("must have no empty list item"))
		}
		values, err := f.parseItem(item)
		if err != nil {
			return 0, invalid(f.name, item, err)
		}
		all |= values
	}
	return all, nil
}

// parseItem parses "5", "*", "1-5", "*/2" or "1-5/2".
func (f field) parseItem(item string) (set, error) {
	bounds, stepText, stepped := strings.Cut(item, "/")
	low, high, err := f.parseRange(bounds)
	if err != nil {
		return 0, err
	}
	step := 1
	if stepped {
		var ok bool
		if step, ok = number(stepText, 1, f.cycle); !ok {
			return 0, fmt.Errorf("step must be from 1 to %d", f.cycle)
		}
		if !strings.ContainsAny(bounds, "*-") {
			return 0, fmt.Errorf("step must follow * or a range, such as %d-%d/%d", low, f.max, step)
		}
	}
	var values set
	for value := low; value <= high; value += step {
		values |= 1 << f.wrap(value)
	}
	return values, nil
}

func (f field) parseRange(text string) (low, high int, err error) {
	switch {
	case text == "*":
		return f.min, f.max, nil
	case text == "?":
		return 0, 0, errors.New("? is not supported; use *")
	case quartz.MatchString(text):
		return 0, 0, errors.New("must be a value, range or step; L, W and # are not supported")
	}
	first, last, ranged := strings.Cut(text, "-")
	if !ranged {
		last = first
	}
	if low, err = f.parseValue(first); err != nil {
		return 0, 0, err
	}
	if high, err = f.parseValue(last); err != nil {
		return 0, 0, err
	}
	if low > high {
		low = f.wrap(low) // Sunday is 0 at the start of a range
	}
	if low > high && high+f.cycle == f.max {
		high = f.max // and 7 at its end
	}
	if low > high {
		return 0, 0, fmt.Errorf("range must ascend; to wrap around, use %d-%d,%d-%d",
			low, f.max, f.min, high)
	}
	return low, high, nil
}

func (f field) parseValue(text string) (int, error) {
	if value, ok := number(text, f.min, f.max); ok {
		return value, nil
	}
	for i, name := range f.names {
		if strings.EqualFold(text, name) || strings.EqualFold(text, name[:3]) {
			return f.min + i, nil
		}
	}
	if f.names != nil {
		return 0, fmt.Errorf("must be from %d to %d, or a name such as %.3s", f.min, f.max, f.names[1])
	}
	return 0, fmt.Errorf("must be from %d to %d", f.min, f.max)
}

// wrap turns weekday 7 into 0, and keeps all other values.
func (f field) wrap(value int) int { return f.min + (value-f.min)%f.cycle }

// number parses digits without a sign, and reports whether they are from low to high.
func number(text string, low, high int) (int, bool) {
	n, err := strconv.ParseUint(text, 10, 8)
	return int(n), err == nil && low <= int(n) && int(n) <= high
}

func invalid(name, value string, rule error) error {
	return fmt.Errorf("%s %s: %w", name, quote(value), rule)
}

// quote quotes the start of a value, and adds dots if there is more.
func quote(value string) string {
	quoted := fmt.Sprintf("%.*q", maxQuoted, value)
	if utf8.RuneCountInString(value) > maxQuoted {
		quoted += "..."
	}
	return quoted
}
