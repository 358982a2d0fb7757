package commandline

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

const day = 24 * time.Hour

var longUnits = regexp.MustCompile(`(\d+(?:\.\d+)?)([dw])`)

// ParseDuration is [time.ParseDuration] with days and weeks: "7d12h", "2w".
func ParseDuration(text string) (time.Duration, error) {
	var failure error
	inHours := longUnits.ReplaceAllStringFunc(text, func(part string) string {
		n, err := strconv.ParseFloat(part[:len(part)-1], 64)
		failure = errors.Join(failure, err)
		n *= 24
		if strings.HasSuffix(part, "w") {
			n *= 7
		}
		return strconv.FormatFloat(n, 'f', -1, 64) + "h"
	})
	d, err := time.ParseDuration(inHours)
	if err := errors.Join(failure, err); err != nil {
		return 0, fmt.Errorf("%.100q is not a duration such as 42s, 1h30m, 7d or 2w", text)
	}
	return d, nil
}

// InWords formats a duration with days, such as "7d12h". ParseDuration reads this form.
func InWords(d time.Duration) string {
	if d < 0 {
		return "-" + InWords(-d)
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

// FromNow says when something happens that is d from now: "in 3h2m", "now" or "5s ago".
func FromNow(d time.Duration) string {
	unit := time.Second
	if d.Abs() >= time.Hour {
		unit = time.Minute
	}
	d = d.Round(unit)
	switch {
	case d < 0:
		return InWords(-d) + " ago"
	case d == 0:
		return "now"
	}
	return "in " + InWords(d)
}
