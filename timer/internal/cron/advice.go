package cron

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"strings"
)

// Users follow the advice in an error message. So the errors in this file name the cause, and
// suggest a fix only if the fix preserves the intended schedule.

var (
	invalidCharPattern = regexp.MustCompile(`[^0-9A-Za-z*?#,/()~-]`)
	randomValuePattern = regexp.MustCompile(`(?i)^[HR](\(.*\))?$|~`)
	// lastDayPattern matches unsupported spellings of L (the last day): -1, last, 29-L, L5 and so
	// on.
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
