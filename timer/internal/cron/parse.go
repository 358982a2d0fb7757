package cron

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

const (
	maxExpressionBytes = 1000
	maxQuoted          = 80 // errors quote at most this many characters of a value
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

var errFieldCount = errors.New("must have 5 fields (minute, hour, day of month, month, weekday), or 6 with the second first")

// Parse returns the schedule of an expression in a zone. If zone is empty, Parse uses the
// expression's CRON_TZ prefix, or else UTC.
//
// Parse accepts the syntax of crontab(5), with the extensions of robfig/cron and Spring, and
// Quartz's year "*". It refuses an expression that uses an extension if well-known cron dialects
// disagree on the meaning.
//
// Expressions are stored, so the meaning of an expression that Parse accepts must never change.
func Parse(expression, zone string) (Schedule, error) {
	location, err := Zone(zone)
	if err != nil {
		return Schedule{}, err
	}
	if len(expression) > maxExpressionBytes {
		return Schedule{}, invalidError("Cron", expression, fmt.Errorf("must be at most %d bytes", maxExpressionBytes))
	}
	words := strings.Fields(expression)
	prefixed := len(words) > 0 && isZonePrefix(words[0])
	if prefixed {
		if location, err = parseZonePrefix(words[0], zone); err != nil {
			return Schedule{}, invalidError("Cron", expression, err)
		}
		words = words[1:]
	}
	s, err := parse(words, location, prefixed)
	if err != nil {
		return Schedule{}, invalidError("Cron", expression, cmp.Or(checkTrailingZone(words), err))
	}
	s.zone = location
	return s, nil
}

// ZoneIn returns the zone name from a prefix such as CRON_TZ=Europe/Berlin, or "" if there is none.
func ZoneIn(expression string) (name string) {
	if words := strings.Fields(expression); len(words) > 0 && isZonePrefix(words[0]) {
		_, name, _ = strings.Cut(words[0], "=")
	}
	return name
}

func isZonePrefix(word string) bool {
	variable, _, assigns := strings.Cut(word, "=")
	return assigns && (strings.EqualFold(variable, "CRON_TZ") || strings.EqualFold(variable, "TZ"))
}

// parseZonePrefix returns the zone of a word such as CRON_TZ=Europe/Berlin.
func parseZonePrefix(word, given string) (*time.Location, error) {
	name := ZoneIn(word)
	switch {
	case name == "":
		return nil, fmt.Errorf("must have a zone directly after %s", word)
	case given != "" && given != name:
		return nil, fmt.Errorf("names the zone %s, but Zone is %s; give only one of them", quote(name), quote(given))
	}
	return Zone(name)
}

func parse(words []string, zone *time.Location, prefixed bool) (Schedule, error) {
	if len(words) == 0 {
		return Schedule{}, errFieldCount
	}
	switch first := strings.ToLower(words[0]); {
	case first == "@every":
		g, err := parseInterval(words[1:], zone)
		return Schedule{interval: g}, err
	case first == "@reboot":
		return Schedule{}, errors.New("@reboot is not supported, because a schedule must name times")
	case shorthands[first] != "" && len(words) > 1:
		return Schedule{}, fmt.Errorf("must have nothing after %s; for another time of day, write 5 fields", first)
	case shorthands[first] != "":
		words = strings.Fields(shorthands[first])
	case first[0] == '@':
		return Schedule{}, errors.New("must be @yearly, @annually, @monthly, @weekly, @daily, @midnight, @hourly, " +
			`an interval such as "@every 5m", or 5 fields`)
	}
	if len(words) == 7 && words[6] == "*" && !isProse(words) {
		return parseWithAnyYear(words[:6], prefixed)
	}
	s, err := parseFields(words)
	if err != nil && isProse(words) {
		return s, fmt.Errorf(`%w; a schedule can't be written in words, but it can be an interval such as "@every 5m"`, err)
	}
	if err != nil {
		return s, withDialectHint(words, err)
	}
	return s, s.checkAmbiguity(words, prefixed)
}

// isProse reports whether an expression seems to be written in words, as in "every 5 minutes". The
// first two fields of a cron expression have no letters.
func isProse(words []string) bool {
	hasLetter := func(word string) bool { return strings.ContainsFunc(word, unicode.IsLetter) }
	return slices.ContainsFunc(words[:min(len(words), 2)], hasLetter) && !slices.Contains(words, "*")
}

// parseFields parses five fields, or six that begin with a field for seconds.
//
// A date normally needs to match only the day-of-month field or the weekday field. But if one of
// these fields is "?" or begins with "*", the date must match both: "0 0 */2 * MON" runs on Mondays
// with an odd date.
func parseFields(words []string) (s Schedule, err error) {
	if len(words) == 5 {
		words = append([]string{"0"}, words...)
	}
	if len(words) != 6 {
		return s, fmt.Errorf("%w, not %d", errFieldCount, len(words))
	}
	day, month, weekday := words[3], words[4], words[5]
	for _, err := range []error{
		secondField.forEachItem(words[0], secondField.addTo(&s.seconds)),
		minuteField.forEachItem(words[1], minuteField.addTo(&s.minutes)),
		hourField.forEachItem(words[2], hourField.addTo(&s.hours)),
		dayField.forEachItem(normalizeWildcard(day), s.days.add),
		monthField.forEachItem(month, monthField.addTo(&s.months)),
		weekdayField.forEachItem(normalizeWildcard(weekday), s.weekdays.adder(weekdayField)),
	} {
		if err != nil {
			return s, err
		}
	}
	s.eitherDay = normalizeWildcard(day)[0] != '*' && normalizeWildcard(weekday)[0] != '*'
	switch {
	case s.matchesAnyDate():
		return s, nil
	case s.days.fromStart.has(1): // every month has a day 1, so the weekday must be the cause
		return s, invalidError(weekdayField.name, weekday, fmt.Errorf("never falls on day %s", quote(day)))
	}
	return s, invalidError(dayField.name, day, fmt.Errorf("never occurs in month %s; the last day of a month is L", quote(month)))
}

func normalizeWildcard(word string) string {
	if word == "?" {
		return "*"
	}
	return word
}

func invalidError(name, value string, rule error) error {
	return fmt.Errorf("%s %s: %w", name, quote(value), rule)
}

func quote(value string) string {
	quoted := fmt.Sprintf("%.*q", maxQuoted, value)
	if utf8.RuneCountInString(value) > maxQuoted {
		quoted += "..."
	}
	return quoted
}
