package ladderhttp

import (
	"math"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// maxWait leaves a second attempt to a message whose MaxAge is a day.
const maxWait = 12 * time.Hour

var decimalNumber = regexp.MustCompile(`^(\d+\.?\d*|\.\d+)$`)

// dateLayouts begin with those of HTTP. time.RFC1123 is missing, because it would take a zone that
// this machine doesn't know for UTC.
var dateLayouts = []string{
	"Mon, 2 Jan 2006 15:04:05 GMT",
	time.RFC850,
	time.ANSIC,
	"Mon, 2 Jan 2006 15:04:05 UTC",
	"Mon, 2 Jan 2006 15:04:05 -0700",
	time.RFC3339,
}

// retryAfter returns the wait that a response asks for, up to maxWait. It returns 0 if the header
// is missing, malformed or in the past. now is used only if the response has no Date.
func retryAfter(header http.Header, now time.Time) time.Duration {
	if onServer, ok := parseDate(header.Get("Date")); ok {
		now = onServer
	}
	value := strings.TrimSpace(header.Get("Retry-After"))
	var seconds float64
	if decimalNumber.MatchString(value) {
		number, _ := strconv.ParseFloat(value, 64) // +Inf if it is too large
		seconds = secondsMeantBy(number, now)
	} else if date, ok := parseDate(value); ok {
		seconds = date.Sub(now).Seconds()
	}
	seconds = min(max(seconds, 0), maxWait.Seconds())
	return time.Duration(math.Round(seconds * float64(time.Second)))
}

// secondsMeantBy returns the wait for a number in Retry-After. HTTP defines it as seconds, but some
// servers send a Unix time, in seconds or milliseconds. Such a time is within a year of now.
func secondsMeantBy(number float64, now time.Time) float64 {
	const year = 365 * 24 * time.Hour
	if number <= maxWait.Seconds() {
		return number
	}
	unixNow := float64(now.UnixMilli()) / 1000
	for _, unixTime := range []float64{number, number / 1000} {
		if seconds := unixTime - unixNow; math.Abs(seconds) < year.Seconds() {
			return seconds
		}
	}
	return number
}

func parseDate(text string) (time.Time, bool) {
	for _, layout := range dateLayouts {
		if date, err := time.Parse(layout, text); err == nil {
			return date, true
		}
	}
	return time.Time{}, false
}
