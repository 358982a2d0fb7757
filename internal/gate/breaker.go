package gate

import (
	"cmp"
	"slices"
	"time"
)

const (
	// tripThreshold is the number of consecutive failures that trip the breaker.
	tripThreshold = 5
	// A tripped breaker lets single messages through as probes. The interval between probes doubles
	// after each failed probe, within these limits.
	minProbeInterval = time.Second
	maxProbeInterval = 30 * time.Second
	// After probePatience, the next probe may start although the last one is still running.
	probePatience = time.Minute
	// maxRetryAfter keeps a dependency's wrong Retry-After from stopping a queue for long.
	maxRetryAfter = time.Hour
	// A failed probe normally does not count towards its message's attempt limit. Failed probes do
	// count once the same few messages have kept failing for freeAttemptsPeriod, because those
	// messages are probably bad. On an idle queue, a bad message looks just like an outage, and
	// would otherwise be retried forever.
	freeAttemptsPeriod = time.Hour
	// SparedPeriod is how long an outage uses no further attempt of a message if
	// Config.SparesAttempts is set. It then replaces freeAttemptsPeriod.
	SparedPeriod = 24 * time.Hour
)

// A breaker is a circuit breaker. A failure is a handler's report that its dependency is
// unavailable. While tripped, the breaker lets one message through at a time, as a probe. The zero
// value is not tripped.
type breaker struct {
	failures    int      // consecutive failures, up to tripThreshold
	failedIDs   []string // the distinct IDs of the failed messages, up to tripThreshold
	resetReason string

	trippedAt     time.Time // zero while the breaker is not tripped
	cause         error     // the failure that tripped the breaker
	lastErr       error     // the failure that set nextProbeAt
	probeInterval time.Duration
	nextProbeAt   time.Time
	spaced        bool // the rate limit needs a longer gap than probeInterval; see spaceProbes

	firstProbeID   uint64    // of this trip, or 0
	runningProbeID uint64    // the latest probe, or 0 if that has ended
	probeStartedAt time.Time // of the latest probe

	lastProbed [2]string // the message IDs of the last two failed probes
	downUntil  time.Time // the end of the outage, according to the dependency's Retry-After
}

func (b *breaker) tripped() bool { return !b.trippedAt.IsZero() }

func (b *breaker) probing() bool { return b.runningProbeID != 0 }

// resetUntested resets the breaker without a successful probe. The next failure trips the breaker
// again, because the outage may go on.
func (b *breaker) resetUntested(reason string) {
	*b = breaker{failures: tripThreshold, resetReason: reason}
}

func (b *breaker) startProbe(id uint64, now time.Time) {
	b.firstProbeID = cmp.Or(b.firstProbeID, id)
	b.runningProbeID = id
	b.probeStartedAt = now
}

// endProbe ends the wait for a probe, unless a later probe has started.
func (b *breaker) endProbe(id uint64) {
	if id == b.runningProbeID {
		b.runningProbeID = 0
	}
}

// isProbe reports whether a probe has started since the breaker last tripped.
func (b *breaker) isProbe(id uint64) bool { return b.firstProbeID != 0 && id >= b.firstProbeID }

func (b *breaker) waitTime(now time.Time) time.Duration {
	if !b.tripped() {
		return 0
	}
	wait := max(b.nextProbeAt.Sub(now), 0)
	if b.probing() {
		return max(wait, probePatience-now.Sub(b.probeStartedAt))
	}
	return wait
}

// recordFailure records that the message with this id has failed, and reports whether the failure
// counts towards the message's attempt limit. The wait argument is the dependency's Retry-After. A
// positive wait trips the breaker at once. Failures count up to and including the one that trips
// the breaker. Afterwards, only a probe can count; see freeAttemptsPeriod.
func (b *breaker) recordFailure(now time.Time, probe bool, id string, wait, freePeriod time.Duration, cause error) (counts bool) {
	b.failures = min(b.failures+1, tripThreshold)
	known := slices.Contains(b.failedIDs, id)
	if len(b.failedIDs) < tripThreshold && !known {
		b.failedIDs = append(b.failedIDs, id)
	}
	expected := now.Before(b.downUntil) // the dependency has announced that it is still down
	until := now.Add(wait)
	extendsOutage := !known && until.After(b.downUntil)
	if !expected || extendsOutage {
		b.downUntil = until
	}
	switch {
	case probe:
		b.probeInterval = min(2*b.probeInterval, maxProbeInterval)
		b.lastProbed = [2]string{b.lastProbed[1], id}
		wait = max(wait, b.probeInterval)
		sameFewFail := known && len(b.failedIDs) < tripThreshold
		counts = sameFewFail && !expected && now.Sub(b.trippedAt) >= freePeriod
	case b.tripped():
		counts = false // the handler started before the breaker tripped
	case wait <= 0 && b.failures < tripThreshold:
		return true
	default:
		b.trippedAt = now
		b.cause = cause
		b.probeInterval = minProbeInterval
		counts = true
		if wait <= 0 {
			wait = minProbeInterval
		}
	}
	b.delayProbe(now.Add(min(wait, maxRetryAfter)), cause)
	return counts
}

// hurry brings the next probe forward, because an operator expects that the dependency is back. If
// the operator is wrong, the hurried messages still make at most one probe in minProbeInterval.
func (b *breaker) hurry(now time.Time) {
	if !b.tripped() {
		return
	}
	if soonest := b.probeStartedAt.Add(minProbeInterval); soonest.Before(b.nextProbeAt) {
		b.nextProbeAt = soonest
	}
	if b.nextProbeAt.Before(now) {
		b.nextProbeAt = now
	}
}

// delayProbe puts off the next probe until the given time, unless the probe is due even later.
func (b *breaker) delayProbe(until time.Time, cause error) {
	if until.After(b.nextProbeAt) {
		b.nextProbeAt = until
		b.lastErr = cause
	}
}
