package cron

import (
	"errors"
	"strconv"
	"strings"
)

// A field describes one position of a cron expression, such as the minute.
type field struct {
	name             string
	min, max         int
	starMin, starMax int      // the range of "*"; an item such as "5/2" also ends at starMax
	cycle            int      // the number of distinct values
	names            []string // the names of the values, starting at min
	period           string   // the period in which the values repeat
	unit             string   // the "@every" unit to suggest if a step is too large
}

var (
	secondField = field{name: "second", max: 59, starMax: 59, cycle: 60, period: "minute", unit: "s"}
	minuteField = field{name: "minute", max: 59, starMax: 59, cycle: 60, period: "hour", unit: "m"}
	hourField   = field{name: "hour", max: 23, starMax: 23, cycle: 24, period: "day", unit: "h"}
	dayField    = field{name: "day of month", min: 1, max: 31, starMin: 1, starMax: 31, cycle: 31, period: "month", unit: "d"}
	monthField  = field{name: "month", min: 1, max: 12, starMin: 1, starMax: 12, cycle: 12, period: "year", names: strings.Fields(
		"JANUARY FEBRUARY MARCH APRIL MAY JUNE JULY AUGUST SEPTEMBER OCTOBER NOVEMBER DECEMBER")}
	weekdayField = field{name: "weekday", max: 7, starMax: 6, cycle: 7, period: "week", unit: "d", names: strings.Fields(
		"SUNDAY MONDAY TUESDAY WEDNESDAY THURSDAY FRIDAY SATURDAY")}
)

// forEachItem calls add for each item of a list.
func (f field) forEachItem(list string, add func(item string) error) error {
	if strings.Contains(","+list+",", ",,") {
		return invalidError(f.name, list, errors.New("must have no empty list item, and no space beside a comma"))
	}
	for item := range strings.SplitSeq(list, ",") {
		if err := add(item); err != nil {
			return invalidError(f.name, item, err)
		}
	}
	return nil
}

// addTo returns a function that adds the values of an item to a set.
func (f field) addTo(values *bitSet) func(item string) error {
	return func(item string) error {
		more, err := f.parseItem(item)
		*values |= more
		return err
	}
}

// parseItem parses "5", "*" or "1-5", each with or without a step such as "/2".
func (f field) parseItem(item string) (bitSet, error) {
	bounds, stepText, stepped := strings.Cut(item, "/")
	low, high, err := f.parseRange(bounds)
	if err != nil {
		return 0, err
	}
	step := 1
	if stepped {
		var ok bool
		if step, ok = parseNumber(stepText, 1, f.cycle); !ok {
			return 0, f.stepError(stepText)
		}
		if !strings.Contains(bounds, "-") {
			high = max(low, f.starMax)
		}
	}
	var values bitSet
	for value := low; value <= high; value += step {
		values |= 1 << f.wrap(value)
	}
	return values, nil
}

// parseRange parses "*", "5" or "1-5". If the range wraps around, high is in the next cycle: the
// hours 22-6 give 22 and 30.
func (f field) parseRange(text string) (low, high int, err error) {
	if text == "*" {
		return f.starMin, f.starMax, nil
	}
	first, last, ranged := strings.Cut(text, "-")
	if !ranged {
		last = first
	}
	low, lowOK := f.parseValue(first)
	high, highOK := f.parseValue(last)
	if !lowOK || !highOK {
		return 0, 0, f.valueError(text)
	}
	if low > high {
		low = f.wrap(low) // Sunday is 0 at the start of a range
	}
	if low > high {
		high += f.cycle
	}
	return low, high, nil
}

// parseValue parses a number or a name.
func (f field) parseValue(text string) (int, bool) {
	if value, ok := parseNumber(text, f.min, f.max); ok {
		return value, true
	}
	return f.parseName(text)
}

func (f field) parseName(text string) (int, bool) {
	for i, name := range f.names {
		if strings.EqualFold(text, name) || strings.EqualFold(text, name[:3]) {
			return f.min + i, true
		}
	}
	return 0, false
}

// wrap turns weekday 7 into 0, hour 25 into 1, and so on.
func (f field) wrap(value int) int { return f.min + (value-f.min)%f.cycle }

// parseNumber parses digits without a sign, and reports whether they are from low to high.
func parseNumber(text string, low, high int) (int, bool) {
	n, err := strconv.ParseUint(text, 10, 16)
	return int(n), err == nil && low <= int(n) && int(n) <= high
}
