package cron

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
)

// The weekday field in other cron dialects. Spring's week runs from Monday to Sunday. In Quartz and
// AWS, Sunday is 1.
var (
	springWeekdays = field{max: 7, starMin: 1, starMax: 7, cycle: 7, names: weekdayField.names}
	quartzWeekdays = field{min: 1, max: 7, starMin: 1, starMax: 7, cycle: 7, names: weekdayField.names}
)

// checkAmbiguity rejects a valid expression if well-known cron dialects disagree on its meaning. An
// expression that is valid in crontab(5) always passes, and has crontab's meaning. The argument
// prefixed says whether the expression began with a zone, such as CRON_TZ=UTC.
func (s Schedule) checkAmbiguity(words []string, prefixed bool) error {
	day := words[len(words)-3]
	month := words[len(words)-2]
	weekday := words[len(words)-1]
	seconds := len(words) == 6
	differs := func(f field, theirs, ours string) error {
		var other weekdays
		if readable := f.forEachItem(weekday, other.adder(f)) == nil; !readable || other == s.weekdays {
			return nil
		}
		return invalidError(weekdayField.name, weekday, fmt.Errorf("means %v in %s, but %v in %s; write the names that you mean", other, theirs, s.weekdays, ours))
	}
	if day == "?" { // typical of Quartz and AWS, which require "?" as the day if a weekday is given
		if err := differs(quartzWeekdays, "Quartz and AWS, where Sunday is 1", "robfig/cron"); err != nil {
			return err
		}
	}
	if strings.Contains(weekday, "/") && (seconds || !strings.Contains(weekday, "*")) {
		if err := differs(springWeekdays, "Spring", "robfig/cron"); err != nil {
			return err
		}
	}
	if weekOrDayPattern.MatchString(weekday) {
		return invalidError(weekdayField.name, weekday, errors.New("a number after the comma can mean a week or a weekday; write each item in full, such as MON#2,MON#4 or MON#2,THU"))
	}
	everyDay := day == "*" && weekday == "*"
	if seconds && everyDay && weekdayNumbersPattern.MatchString(month) {
		if _, err := parseFields(words[:5]); err == nil {
			return fmt.Errorf("%s means months if the 6 fields begin with a second, as in Spring, but weekdays if they end in a year, as in AWS; "+
				"write months as names, such as JAN, or leave out the year and write weekdays as names, such as MON", quote(month))
		}
	}
	if !isRestricted(day) || !isRestricted(weekday) {
		return nil
	}
	both := "Spring"
	switch {
	case seconds || strings.ContainsAny(day, "LlWw") || strings.ContainsAny(weekday, "#Ll"):
	case prefixed && !s.eitherDay: // a zone prefix suggests an expression for robfig/cron
		both = "crontab"
	default:
		return nil
	}
	return fmt.Errorf("day of month %s with weekday %s: in %s both must match, but in robfig/cron either may; "+
		"to run on both kinds of day, store two schedules; for the first Monday of a month, write * as the day and MON#1", quote(day), quote(weekday), both)
}

// parseWithAnyYear parses the six fields before Quartz's year "*", which restricts nothing.
func parseWithAnyYear(words []string, prefixed bool) (Schedule, error) {
	if weekday := words[5]; numberedWeekdayPattern.MatchString(weekday) {
		return Schedule{}, invalidError(weekdayField.name, weekday,
			errors.New("must be written with names, such as MON, if a year follows, because 1 is Sunday in Quartz and Monday here"))
	}
	s, err := parseFields(words)
	if err != nil {
		return s, err
	}
	return s, s.checkAmbiguity(words, prefixed)
}

var (
	numberedWeekdayPattern = regexp.MustCompile(`(^|[,-])\d`)
	weekOrDayPattern       = regexp.MustCompile(`#\d+,\d+(,|$)`)
	weekdayNumbersPattern  = regexp.MustCompile(`^[1-7][1-7,-]*$`)
)

func isRestricted(word string) bool { return word != "*" && word != "?" && word != "*/1" }

// checkTrailingZone rejects an expression that ends in a time zone. Some other dialects allow that.
func checkTrailingZone(words []string) error {
	if len(words) < 2 {
		return nil
	}
	if last := words[len(words)-1]; isZonePrefix(last) || isZone(last) {
		return fmt.Errorf("ends in the time zone %s; move it to Zone; if you only delete it, the schedule runs in UTC", quote(last))
	}
	return nil
}

var yearPattern = regexp.MustCompile(`^[\d*,/-]*\d{4}[\d*,/-]*$`)

// withDialectHint improves the parse error err if the expression seems to end in a field of another
// cron dialect: a year, a second or a command.
func withDialectHint(words []string, err error) error {
	if len(words) < 6 {
		return err
	}
	last := words[len(words)-1]
	_, errFive := parseFields(words[:5])
	advice := "years are not supported: without that field the schedule runs in every year until EndRepeat, and a single date needs a Timer"
	if last == "*" {
		advice = "leave out the last field, because a schedule runs in every year"
	}
	if weekday := words[len(words)-2]; strings.ContainsAny(weekday[:1], "1234567") {
		advice += "; write the weekday as a name, because 1 is Sunday there and Monday here"
	}
	hasAWSWildcards := last == "*" && (words[2] == "?" || words[4] == "?")
	endsInYear := yearPattern.MatchString(last) || hasAWSWildcards
	switch {
	case len(words) == 6 && endsInYear:
		return fmt.Errorf("6 fields begin with a second here, as in Spring, but these end in a year, as in AWS; %s", advice)
	case len(words) == 7 && strings.Trim(last, "0123456789*,/-") == "":
		return fmt.Errorf("7 fields begin with a second and end in a year, as in Quartz; %s", advice)
	case len(words) > 6:
		return fmt.Errorf("%w; a schedule has no user, command or comment", err)
	case errFive != nil:
		return err
	case last == "*":
		return fmt.Errorf("%w (6 fields begin with a second here, as in Spring; if the last one is a year, leave it out)", err)
	}
	if _, errSecond := secondField.parseItem(strings.Split(last, ",")[0]); errSecond == nil {
		return fmt.Errorf("%w (6 fields begin with a second here, as in Spring; if the last one is the second, as in croniter, move it to the front)", err)
	}
	return fmt.Errorf("%w (6 fields begin with a second here, and a schedule has no command)", err)
}
