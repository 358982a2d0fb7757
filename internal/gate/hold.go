package gate

import (
	"slices"
	"time"
)

const (
	// tripThreshold is the number of results in a row that close the gate.
	tripThreshold = 5
	// minProbeInterval and maxProbeInterval limit the time between two probes, which doubles.
	minProbeInterval, maxProbeInterval = time.Second, 30 * time.Second
	// maxRetryAfter limits the time between two probes that a dependency can ask for, so that a
	// wrong Retry-After cannot stop a queue for long.
	maxRetryAfter = time.Hour
	// freeAttemptsPeriod is how long fewer than threshold messages are enough to keep their attempts free.
	// On an idle queue, a bad message looks just like an outage, and would otherwise never fail.
	freeAttemptsPeriod = time.Hour
)

// A breaker is the part of a gate that holds back. Its zero value is open.
type breaker struct {
	failures    int      // results in a row that said "unavailable"
	failedIDs   []string // their different messages, up to threshold
	resetReason string   // why it has opened

	trippedAt      time.Time // when it closed, or zero
	cause          error     // the result that closed it
	probeInterval  time.Duration
	nextProbeAt    time.Time // of the next probe
	runningProbeID uint64    // the one that runs, or 0

	lastProbed [2]string // the messages of the last two probes
	downUntil  time.Time // until when the dependency has said that it is down
}

func (b *breaker) tripped() bool { return !b.trippedAt.IsZero() }

func (b *breaker) waitTime(now time.Time) time.Duration {
	switch {
	case !b.tripped():
		return 0
	case b.runningProbeID != 0:
		return Unknown
	}
	return max(b.nextProbeAt.Sub(now), 0)
}

// recordFailure takes a result that says "unavailable", and reports whether its attempt counts.
func (b *breaker) recordFailure(now time.Time, probe bool, id string, wait time.Duration, cause error) (counts bool) {
	b.failures = min(b.failures+1, tripThreshold)
	known := slices.Contains(b.failedIDs, id)
	if len(b.failedIDs) < tripThreshold && !known {
		b.failedIDs = append(b.failedIDs, id)
	}
	expected := now.Before(b.downUntil)
	if until := now.Add(wait); !expected || !known && until.After(b.downUntil) {
		b.downUntil = until
	}
	switch {
	case probe:
		b.runningProbeID, b.probeInterval = 0, min(2*b.probeInterval, maxProbeInterval)
		b.lastProbed = [2]string{b.lastProbed[1], id}
		wait = max(wait, b.probeInterval)
		counts = known && !expected && len(b.failedIDs) < tripThreshold && now.Sub(b.trippedAt) >= freeAttemptsPeriod
	case b.tripped(): // the handler began before the hold
	case wait <= 0 && b.failures < tripThreshold:
		return true
	default:
		b.trippedAt, b.cause, b.probeInterval, counts = now, cause, minProbeInterval, true
		if wait <= 0 {
			wait = minProbeInterval
		}
	}
	if next := now.Add(min(wait, maxRetryAfter)); next.After(b.nextProbeAt) {
		b.nextProbeAt = next
	}
	return counts
}
