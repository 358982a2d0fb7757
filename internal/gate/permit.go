package gate

import "time"

// A Permit allows one call of a handler. Its methods tell the gate what came of it.
type Permit struct {
	gate    *Gate
	probeID uint64 // the number of the probe, or 0 if the gate was open
}

// Granted reports whether p is a turn, and not the zero value.
func (p Permit) Granted() bool { return p.gate != nil }

// isRunningProbe reports whether the gate waits for this turn's result. It needs the lock.
func (p Permit) isRunningProbe() bool {
	return p.probeID != 0 && p.probeID == p.gate.breaker.runningProbeID
}

// Available notes a result that says nothing against the dependency. A probe's result ends the
// hold. Results of handlers that started before the hold are ignored, because its cause is newer.
func (p Permit) Available() {
	g := p.gate
	if p.probeID == 0 {
		g.mu.Lock()
		defer g.mu.Unlock()
		if !g.breaker.tripped() {
			g.breaker = breaker{}
		}
		return
	}
	g.update(func(time.Time) {
		if p.isRunningProbe() {
			g.breaker = breaker{resetReason: "a probe found the dependency available"}
		}
	})
}

// Unavailable notes that the dependency is down, for the time wait if that is positive. It returns
// true if the attempt counts against the message with this identifier.
func (p Permit) Unavailable(id string, wait time.Duration, cause error) (counts bool) {
	g := p.gate
	g.update(func(now time.Time) {
		counts = !g.stopped && g.breaker.recordFailure(now, p.isRunningProbe(), id, wait, cause)
	})
	return counts
}

// Probed reports whether the turn was a probe. Call it after Unavailable.
//
// skip is how long the message must stay out of its queue to miss the next probe, or 0. It is set
// for a message that was probed twice in a row and will never use an attempt: its queue may rank it
// above all others.
func (p Permit) Probed() (skip time.Duration, ok bool) {
	if p.probeID == 0 {
		return 0, false
	}
	g := p.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	if b := &g.breaker; len(b.failedIDs) == tripThreshold && b.lastProbed[0] == b.lastProbed[1] {
		const margin = 2 * time.Second // for the next subscription
		skip = max(time.Until(b.nextProbeAt), g.limiter.permitInterval()) + margin
	}
	return skip, true
}

// Abandon ends a turn without a result, so that another probe can start. It does nothing after any
// other method.
func (p Permit) Abandon() {
	if p.probeID == 0 {
		return
	}
	p.gate.update(func(time.Time) {
		if p.isRunningProbe() {
			p.gate.breaker.runningProbeID = 0
		}
	})
}

// Refund gives back a turn in which no handler was called. It does nothing for the zero Turn.
func (p Permit) Refund() {
	if p.Granted() {
		p.gate.update(p.gate.limiter.refund)
		p.Abandon()
	}
}
