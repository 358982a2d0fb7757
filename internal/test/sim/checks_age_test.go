package sim_test

import (
	"slices"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
)

// This file has the invariants for MaxAge and deadlines.

// earliestDeadline returns the first time at which a message can be too old, which is the case
// without any slack. The scenario must have a MaxAge.
func (c *checker) earliestDeadline(name string) time.Time {
	return c.messages[name].due.Add(c.scenario.maxAge - precision)
}

// outlives reports whether a message can be too old after a further wait.
func (c *checker) outlives(name string, wait time.Duration) bool {
	return c.scenario.maxAge > 0 && time.Until(c.earliestDeadline(name)) <= wait
}

// failedAsTooOld reports whether a copy is meant for the failed queue because of its age. Only the
// reason shows that, because an Observer hears of it later.
func failedAsTooOld(m message) bool {
	reason, _ := m.header.headers[ladder.HeaderFailureReason].(string)
	return strings.Contains(reason, ladder.ErrTooOld.Error())
}

// checkTooOld checks a message that has reached the failed queue as too old.
func (c *checker) checkTooOld(d *deliveryState) {
	s, name := c.scenario, d.body
	m := c.messages[name]
	age := time.Since(m.firstArrived)
	switch {
	case !c.outlives(name, 0):
		c.history.failf("%s failed as too old only %v after it was due", name, time.Since(m.due))
	case !s.brokerIsPunctual(), s.deadlines: // slack does not move a deadline
	case age < s.maxAge-timingTolerance:
		c.history.failf("%s failed as too old only %v after its delay with slack had ended", name, age)
	case m.wasCalled, s.has(outage, throttling, pause), s.mayWaitForKeyEvent(d.key):
	case s.mayHaveSuspects(): // they take turns
	case s.isLimited(d.key): // the wait for a limit counts towards MaxAge
	case c.workSince(m.firstArrived) < age/4:
		c.history.failf("%s became too old, although the handlers were mostly idle", name)
	}
}

// checkBeforeDeadline checks a message whose handler starts.
func (c *checker) checkBeforeDeadline(d *deliveryState, got *ladder.Delivery) {
	if !c.scenario.deadlines {
		return
	}
	deadline := c.messages[d.body].due.Add(c.scenario.maxAge)
	if got.Expires.Sub(deadline).Abs() >= precision {
		c.history.failf("%v has the deadline %v instead of %v", d, got.Expires, deadline)
	}
	if !time.Now().Before(deadline) {
		c.history.failf("%v reached a handler %v after its deadline", d, time.Since(deadline))
	}
}

// failedBeforeDeadline reports whether a copy has failed because a retry would have come too late.
func failedBeforeDeadline(m message) bool {
	reason, _ := m.header.headers[ladder.HeaderFailureReason].(string)
	return strings.Contains(reason, "would come after its deadline")
}

// checkRetryWasTooLate checks a message that has failed without waiting for its deadline.
func (c *checker) checkRetryWasTooLate(d *deliveryState) {
	s := c.scenario
	switch {
	case c.outlives(d.body, max(time.Until(d.due), 0)):
	case d.unavailable != 0: // the consumer has chosen the wait
	case s.hasKeys() && s.has(outage, throttling), s.mayWaitForKeyEvent(d.key): // the key is held back
	case d.limit.isSet() && d.call.started.IsZero(): // the message's turn would have come too late
	case !d.keyPanic.IsZero() && c.outlives(d.body, slices.Max(retryDelays[:])):
	case s.mayHaveSuspects(): // a crash can use an attempt
	default:
		c.history.failf("%s failed as too old, although its retry was due in time", d.body)
	}
}

// mayWaitForKeyEvent reports whether the trouble of any key can delay this key. Another key's
// trouble does so only if its calls hang, or if its probes use the rate limit.
func (s *scenario) mayWaitForKeyEvent(key string) bool {
	return slices.ContainsFunc(s.events, func(e event) bool {
		delaysOthers := e.kind == keyHang || s.rateInterval > 0
		return slices.Contains(keyEvents, e.kind) && (e.key == key || delaysOthers)
	})
}

// workSince adds up for how long calls have used a handler or the rate limit since a time.
func (c *checker) workSince(since time.Time) (busy time.Duration) {
	s := c.scenario
	rateGap := s.rateInterval * time.Duration(s.replicas)
	for _, d := range c.deliveries {
		if d.call.started.IsZero() {
			continue
		}
		length := max(s.planned(d.body).handlerTime, rateGap)
		overlap := min(length, d.call.started.Add(length).Sub(since))
		busy += max(overlap, 0)
	}
	return busy
}
