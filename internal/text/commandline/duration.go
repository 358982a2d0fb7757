package commandline

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

const day = 24 * time.Hour

var (
	units = map[string]time.Duration{
		"ns": time.Nanosecond, "us": time.Microsecond, "\u00b5s": time.Microsecond, "\u03bcs": time.Microsecond, "ms": time.Millisecond,
		"s": time.Second, "m": time.Minute, "h": time.Hour, "d": day, "w": 7 * day,
	}
	// componentPattern captures the integer, fraction and unit of a leading component such as
	// "1.5h". All three can be empty, so the pattern always matches.
	componentPattern = regexp.MustCompile(`^(\d*)\.?(\d*)([^\d.]*)`)
)

// ParseDuration is like [time.ParseDuration], but also accepts days and weeks: "7d12h", "2w". It is
// exact to the nanosecond, and returns an error if the duration would overflow.
func ParseDuration(text string) (time.Duration, error) {
	rest, negative := strings.CutPrefix(text, "-")
	if !negative {
		rest = strings.TrimPrefix(rest, "+")
	}
	if rest == "0" {
		return 0, nil
	}
	var sum time.Duration
	for more := true; more; more = rest != "" {
		part := componentPattern.FindStringSubmatch(rest)
		whole, fraction := part[1], part[2]
		unit := units[part[3]]
		if whole+fraction == "" || unit == 0 {
			return 0, fmt.Errorf("%.100q is not a duration such as 42s, 1h30m, 7d or 2w", text)
		}
		n, err := strconv.ParseInt("0"+whole, 10, 64)
		extra := fractionOf(unit, fraction)
		room := math.MaxInt64 - sum - extra
		if err != nil || room < 0 || time.Duration(n) > room/unit {
			return 0, fmt.Errorf("%.100q is not a duration of at most 292 years", text)
		}
		sum += time.Duration(n)*unit + extra
		rest = rest[len(part[0]):]
	}
	if negative {
		return -sum, nil
	}
	return sum, nil
}

// fractionOf returns a decimal fraction of unit, rounded down. The digits "25" give 0.25 * unit.
func fractionOf(unit time.Duration, digits string) (d time.Duration) {
	for i := len(digits) - 1; i >= 0; i-- {
		d = (d + time.Duration(digits[i]-'0')*unit) / 10
	}
	return d
}

// InWords formats a duration with days, such as "7d12h". ParseDuration reads this form.
func InWords(d time.Duration) string {
	if d < 0 {
		return "-" + InWords(d.Abs()) // -d would overflow for the lowest duration
	}
	days, rest := d/day, d%day
	text := rest.String()
	// Shorten 1h0m0s to 1h.
	if rest >= time.Minute && strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if rest >= time.Hour && strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	switch {
	case days == 0:
		return text
	case rest == 0:
		return fmt.Sprintf("%dd", days)
	}
	return fmt.Sprintf("%dd%s", days, text)
}

// FromNow formats an offset from the current time: "in 3h2m", "now" or "5s ago".
func FromNow(d time.Duration) string {
	unit := time.Second
	if d.Abs() >= time.Hour {
		unit = time.Minute
	}
	d = d.Round(unit)
	switch {
	case d < 0:
		return InWords(d.Abs()) + " ago"
	case d == 0:
		return "now"
	}
	return "in " + InWords(d)
}
