package gate

import (
	"slices"
	"time"
)

const (
	// threshold is the number of results in a row that close the gate.
	threshold = 5
	// firstPause and longestPause limit the time between two probes, which doubles.
	firstPause, longestPause = time.Second, 30 * time.Second
	// longestRetryAfter limits the time between two probes that a dependency can ask for, so that a
	// wrong Retry-After cannot stop a queue for long.
	longestRetryAfter = time.Hour
	// trustTime is how long fewer than threshold messages are enough to keep their attempts free.
	// On an idle queue, a bad message looks just like an outage, and would otherwise never fail.
	trustTime = time.Hour
)

// A hold is the part of a gate that holds back. Its zero value is open.
type hold struct {
	streak    int      // results in a row that said "unavailable"
	witnesses []string // their different messages, up to threshold
	ended     string   // why it has opened

	since time.Time // when it closed, or zero
	cause error     // the result that closed it
	pause time.Duration
	next  time.Time // of the next probe
	probe uint64    // the one that runs, or 0

	probed    [2]string // the messages of the last two probes
	announced time.Time // until when the dependency has said that it is down
}

func (h *hold) closed() bool { return !h.since.IsZero() }

func (h *hold) wait(now time.Time) time.Duration {
	switch {
	case !h.closed():
		return 0
	case h.probe != 0:
		return Unknown
	}
	return max(h.next.Sub(now), 0)
}

// note takes a result that says "unavailable", and reports whether its attempt counts.
func (h *hold) note(now time.Time, probe bool, id string, wait time.Duration, cause error) (counts bool) {
	h.streak = min(h.streak+1, threshold)
	known := slices.Contains(h.witnesses, id)
	if len(h.witnesses) < threshold && !known {
		h.witnesses = append(h.witnesses, id)
	}
	expected := now.Before(h.announced)
	if until := now.Add(wait); !expected || !known && until.After(h.announced) {
		h.announced = until
	}
	switch {
	case probe:
		h.probe, h.pause = 0, min(2*h.pause, longestPause)
		h.probed = [2]string{h.probed[1], id}
		wait = max(wait, h.pause)
		counts = known && !expected && len(h.witnesses) < threshold && now.Sub(h.since) >= trustTime
	case h.closed(): // the handler began before the hold
	case wait <= 0 && h.streak < threshold:
		return true
	default:
		h.since, h.cause, h.pause, counts = now, cause, firstPause, true
		if wait <= 0 {
			wait = firstPause
		}
	}
	if next := now.Add(min(wait, longestRetryAfter)); next.After(h.next) {
		h.next = next
	}
	return counts
}
