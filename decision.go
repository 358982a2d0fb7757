package ladder

import (
	"fmt"
	"time"

	"github.com/rabbitladder/ladder/internal/consume"
	"github.com/rabbitladder/ladder/internal/gate"
)

// A decision says what to do with a message after its handler has returned.
type decision struct {
	outcome         Outcome
	delay           time.Duration // before the retry
	slack           time.Duration // how much longer the retry may wait, even without Config.Slack
	countsAsAttempt bool
	policyGaveUp    bool
	deferred        bool   // the message waits for its customer key, or for the end of a pause
	failedProbe     bool   // the attempt tested whether an outage is over, and the dependency was still down
	reason          string // why the attempt failed
	delayWarning    string // why the requested delay was changed, for the log
}

// decide reports the result of an attempt to the circuit breaker, and returns what to do with the
// message. permit is zero if the handler was not called.
func (w *worker) decide(lifetimes consume.Lifetimes, d *Delivery, permit gate.Permit, err error, endedAt time.Time) decision {
	if err != nil && lifetimes.Channel.Err() != nil {
		return decision{outcome: OutcomeLost}
	}
	policy := w.config.Retry
	interrupted := err != nil && lifetimes.Interrupted(err, d.Redelivered)
	wait, unavailable := AsUnavailable(err)
	var held, spared bool
	var postponement time.Duration
	switch {
	case interrupted || !permit.Granted(): // the result says nothing about the dependency
	case !unavailable:
		permit.ReportAvailable()
	case !permit.ReportUnavailable(ensureMessageID(d), wait, err):
		policy, held = nil, true
	case d.Attempt > 1 && d.Failure != nil:
		postponement, spared = permit.Spare(d.Failure.First, d.Failure.Last)
	}
	// A spared message is postponed, so that the journal shows it. A deferred message is visible
	// only through its key's hold, and there may be none.
	if spared && hasShortDelays(policy) {
		policy, wait = nil, max(wait, postponement)
	}
	v := w.ladder.applyRetryPolicy(policy, d.Attempt, err, interrupted)
	if spared && v.policyGaveUp {
		v, wait = decision{outcome: OutcomeRetried}, max(wait, postponement)
		if lastDelay, retry, _ := callPolicy(policy, d.Attempt-1, err); retry {
			wait = max(wait, lastDelay)
		}
	}
	if v.outcome != OutcomeRetried {
		return v
	}
	if held {
		var deferral time.Duration
		deferral, v.deferred = permit.Defer()
		wait = max(wait, deferral)
	}
	if skip, probed := permit.WasProbe(); probed && unavailable && !v.deferred {
		v.failedProbe, wait = true, max(wait, skip)
	}
	return w.withDelayOfAtLeast(v, wait, d, endedAt)
}

// withDelayOfAtLeast lengthens a retry's delay, but never beyond the horizon or the message's MaxAge.
func (w *worker) withDelayOfAtLeast(v decision, wait time.Duration, d *Delivery, endedAt time.Time) decision {
	if wait > v.delay {
		v.delay, v.slack = min(wait, w.ladder.Horizon()), 0
	}
	if deadline := w.ageDeadline(d); !deadline.IsZero() && endedAt.Add(v.delay).After(deadline) {
		v.delay, v.slack = max(deadline.Sub(endedAt), 0), 0
	}
	return v
}

// applyRetryPolicy decides what to do with a message after its handler returned err. Set
// interrupted if a shutdown ended the attempt. A nil policy retries without counting the attempt.
func (l *Ladder) applyRetryPolicy(policy RetryPolicy, attempt int, err error, interrupted bool) decision {
	if err == nil {
		return decision{outcome: OutcomeHandled}
	}
	reason := fmt.Sprint(err) // survives an Error method that panics
	permanent, after, _ := classifyError(err)
	if permanent {
		return decision{outcome: OutcomeFailed, countsAsAttempt: true, reason: reason}
	}
	if after != nil {
		v := decision{outcome: OutcomeRetried}
		v.delay, v.delayWarning = l.clampDelay(after.delay)
		return v
	}
	if interrupted {
		return decision{outcome: OutcomeRequeued}
	}
	if policy == nil {
		return decision{outcome: OutcomeRetried}
	}
	delay, retry, panicked := callPolicy(policy, attempt, err)
	switch {
	case panicked != nil:
		return decision{outcome: OutcomeFailed, countsAsAttempt: true, reason: fmt.Sprintf("the retry policy panicked: %v; the handler's error: %s", panicked, reason)}
	case !retry:
		return decision{outcome: OutcomeFailed, countsAsAttempt: true, policyGaveUp: true, reason: reason}
	}
	v := decision{outcome: OutcomeRetried, countsAsAttempt: true, reason: reason}
	if v.delay, v.delayWarning = l.clampDelay(delay); v.delayWarning == "" {
		v.delay, v.slack = l.reduceHops(policy, attempt, delay)
	}
	return v
}
