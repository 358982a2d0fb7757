package ladderui

import (
	"fmt"
	"strconv"
	"time"

	"github.com/rabbitladder/ladder/internal/overview"
)

// withoutDeadline begins the journal's description of a replay that may send expired messages.
const withoutDeadline = "without the deadline: "

// parseExpired parses the URL parameter "expired", which is "now" or a time in Unix milliseconds.
// It returns the time by which the deadline of a selected message has passed, also as the parameter
// for links and forms. They need a fixed time, because each further deadline that passes would
// change the selection, and void a confirmation.
func parseExpired(text string) (parameter string, by time.Time, err error) {
	if text == "" {
		return "", time.Time{}, nil
	}
	ms := time.Now().UnixMilli()
	if text != "now" {
		given, err := strconv.ParseInt(text, 10, 64)
		if err != nil {
			return "", time.Time{}, fmt.Errorf("expired is %.100q: must be now, or a time in Unix milliseconds", text)
		}
		ms = min(given, ms)
	}
	return strconv.FormatInt(ms, 10), time.UnixMilli(ms), nil
}

func (s selection) matchesDeadline(m message) bool {
	return s.Expired == "" || overview.MissesDeadline(s.expiredBy, m.Deadline)
}

// IsExpired reports whether m is a failed message whose deadline has passed, which a replay leaves.
// A parked message keeps its deadline in a replay, so its consumer moves it to the failed queue.
func (m message) IsExpired() bool {
	return m.hasFailed && overview.MissesDeadline(time.Now(), m.Deadline)
}
