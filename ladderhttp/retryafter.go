package ladderhttp

import (
	"net/http"
	"regexp"
	"strings"
	"time"
)

// maxWait leaves a second attempt to a message whose MaxAge is a day.
const maxWait = 12 * time.Hour

var decimalNumber = regexp.MustCompile(`^(\d+\.?\d*|\.\d+)$`)

// retryAfter returns the wait that a response asks for, up to maxWait. It returns 0 if the header
// is missing, malformed or in the past. now is used only if the response has no Date.
func retryAfter(header http.Header, now time.Time) time.Duration {
	value := strings.TrimSpace(header.Get("Retry-After"))
	if decimalNumber.MatchString(value) {
		wait, err := time.ParseDuration(value + "s")
		if err != nil { // the number is too large
			return maxWait
		}
		return min(wait, maxWait)
	}
	date, err := http.ParseTime(value)
	if err != nil {
		return 0
	}
	if onServer, err := http.ParseTime(header.Get("Date")); err == nil {
		now = onServer
	}
	return min(max(date.Sub(now), 0), maxWait)
}
