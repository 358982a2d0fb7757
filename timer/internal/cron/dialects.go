package cron

import (
	"fmt"
	"regexp"
	"strings"
)

// The weekdays of other programs. Spring's week runs from Monday to Sunday. In Quartz and AWS,
// Sunday is 1.
var (
	springWeekdays = field{max: 7, star: 1, end: 7, cycle: 7, names: weekdayField.names}
	quartzWeekdays = field{min: 1, max: 7, star: 1, end: 7, cycle: 7, names: weekdayField.names}
)

// checkReadings refuses the valid fields of s if well-known programs read them in different ways.
// It refuses nothing that is valid in crontab(5), which decides for those.
func (s Schedule) checkReadings(words []string) error {
	day, weekday, seconds := words[len(words)-3], words[len(words)-1], len(words) == 6
	differs := func(f field, theirs, ours string) error {
		var other weekdays
		if readable := f.each(weekday, other.adder(f)) == nil; !readable || other == s.weekdays {
			return nil
		}
		return invalid(weekdayField.name, weekday, fmt.Errorf("means %v in %s, but %v in %s; write the names that you mean", other, theirs, s.weekdays, ours))
	}
	if day == "?" { // Quartz and AWS need it beside a weekday
		if err := differs(quartzWeekdays, "Quartz and AWS, where Sunday is 1", "robfig/cron"); err != nil {
			return err
		}
	}
	if strings.Contains(weekday, "/") && (seconds || !strings.Contains(weekday, "*")) {
		if err := differs(springWeekdays, "Spring", "robfig/cron"); err != nil {
			return err
		}
	}
	beyondCrontab := seconds || strings.ContainsAny(day, "LlWw") || strings.ContainsAny(weekday, "#Ll")
	if beyondCrontab && restricts(day) && restricts(weekday) {
		return fmt.Errorf("day of month %s with weekday %s: in Spring both must match, but in crontab and robfig/cron either may; "+
			"the first Monday is the day * with MON#1, and two schedules run on either", quote(day), quote(weekday))
	}
	return nil
}

func restricts(word string) bool { return word != "*" && word != "?" && word != "*/1" }

// misplacedZone returns an error if a zone follows the times, as it does in some programs.
func misplacedZone(words []string) error {
	if len(words) < 2 {
		return nil
	}
	if last := words[len(words)-1]; namesZone(last) || isZone(last) {
		return fmt.Errorf("ends in the time zone %s; move it to Zone, or the schedule runs in UTC", quote(last))
	}
	return nil
}

var year = regexp.MustCompile(`^[\d*,/-]*\d{4}[\d*,/-]*$`)

// withOtherReadings explains err, which refuses the words, if the last words may be something that
// other programs have there.
func withOtherReadings(words []string, err error) error {
	if len(words) < 6 {
		return err
	}
	last := words[len(words)-1]
	_, errFive := parseFields(words[:5])
	advice := "years are not supported: without that field the schedule runs in every year until EndRepeat, and a single date needs a Timer"
	if last == "*" {
		advice = "leave out the last field, because a schedule runs in every year"
	}
	switch {
	case len(words) == 6 && (year.MatchString(last) || last == "*" && (words[2] == "?" || words[4] == "?")):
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
