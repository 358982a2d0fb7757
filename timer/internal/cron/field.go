package cron

import (
	"errors"
	"fmt"
	"math"
	"regexp"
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
	period           string   // for error messages: minutes start again each "hour", and so on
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
		low = f.wrap(low) // the weekdays 7-3 become 0-3, because both 7 and 0 are Sunday
	}
	if low > high {
		high += f.cycle
	}
	return low, high, nil
}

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

// parseNumber parses an unsigned number, and reports whether it is valid and within [low, high].
func parseNumber(text string, low, high int) (int, bool) {
	n, err := strconv.ParseUint(text, 10, 16)
	return int(n), err == nil && low <= int(n) && int(n) <= high
}

// Users follow the advice in an error message. So the errors in this file name the cause, and
// suggest a fix only if the fix preserves the intended schedule.

var (
	invalidCharPattern = regexp.MustCompile(`[^0-9A-Za-z*?#,/()~-]`)
	randomValuePattern = regexp.MustCompile(`(?i)^[HR](\(.*\))?$|~`)
	// lastDayPattern matches unsupported spellings of L (the last day), such as -1, last, 29-L, L5.
	lastDayPattern = regexp.MustCompile(`(?i)^-\d|^L(AST|\d*)$|-L$`)
)

// valueError explains why text is not a valid value or range for the field.
func (f field) valueError(text string) error {
	first, last, _ := strings.Cut(text, "-")
	_, isWeekday := weekdayField.parseName(first)
	_, isMonth := monthField.parseName(first)
	_, isOwn := f.parseName(first)
	switch {
	case invalidCharPattern.MatchString(text):
		return fmt.Errorf("must not contain %+q; a field has only digits, letters and the characters * , - / ? #", invalidCharPattern.FindString(text))
	case strings.Contains(text, "?"):
		return errors.New("? must stand alone, and only as the day of month or the weekday")
	case randomValuePattern.MatchString(text):
		return errors.New("random and hashed values are not supported; choose a number in their place")
	case (isWeekday || isMonth) && !isOwn:
		return errors.New("is in the wrong field; the last two are the month and the weekday")
	case f.name == dayField.name && lastDayPattern.MatchString(text):
		return errors.New("the last day of a month is L, and the day before it is L-1; a range that ends with 31 reaches the end of each month")
	case f.name == weekdayField.name && lastDayPattern.MatchString(text):
		return errors.New("must have a weekday before L: FRIL is the last Friday of a month; L alone is SAT in Quartz")
	case f.name == hourField.name && last == "24":
		return errors.New("must be from 0 to 23; a range until the end of the day ends with 23")
	case f.name == hourField.name && first == "24":
		return errors.New("must be from 0 to 23; midnight is 0, and belongs to the next day")
	case f.name == monthField.name && first == "0":
		return errors.New("must be from 1 to 12, because January is 1; if you count from 0, write names such as JAN")
	case f.names != nil:
		return fmt.Errorf("must be from %d to %d, or an English name in full or in three letters, such as %.3s", f.min, f.max, f.names[1])
	}
	return fmt.Errorf("must be from %d to %d", f.min, f.max)
}

// stepError explains why text is not a valid step, such as the 5 in */5, for the field.
func (f field) stepError(text string) error {
	rule := fmt.Sprintf("step must be from 1 to %d", f.cycle)
	step, tooLong := parseNumber(text, f.cycle+1, math.MaxUint16)
	if !tooLong {
		return errors.New(rule)
	}
	rule += ", because it starts again in each " + f.period
	switch f.unit {
	case "":
		return errors.New(rule)
	case "d":
		return fmt.Errorf(`%s; to run every %d days, write "@every %[2]dd from" and the date and time of the first run`, rule, step)
	}
	return fmt.Errorf(`%s; "@every %d%s" runs at that interval on all days, around the clock`, rule, step, f.unit)
}
