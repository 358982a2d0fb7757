package gate

import "time"

// A Permit allows one call of a handler. Its methods tell the gate what came of it.
type Permit struct {
	gate  *Gate
	probe uint64 // the number of the probe, or 0 if the gate was open
}

// Granted reports whether t is a turn, and not the zero value.
func (t Permit) Granted() bool { return t.gate != nil }

// isProbe reports whether the gate waits for this turn's result. It needs the lock.
func (t Permit) isProbe() bool { return t.probe != 0 && t.probe == t.gate.hold.probe }

// Available notes a result that says nothing against the dependency. A probe's result ends the
// hold. Results of handlers that started before the hold are ignored, because its cause is newer.
func (t Permit) Available() {
	g := t.gate
	if t.probe == 0 {
		g.mu.Lock()
		defer g.mu.Unlock()
		if !g.hold.closed() {
			g.hold = hold{}
		}
		return
	}
	g.update(func(time.Time) {
		if t.isProbe() {
			g.hold = hold{ended: "a probe found the dependency available"}
		}
	})
}

// Unavailable notes that the dependency is down, for the time wait if that is positive. It returns
// true if the attempt counts against the message with this identifier.
func (t Permit) Unavailable(id string, wait time.Duration, cause error) (counts bool) {
	g := t.gate
	g.update(func(now time.Time) {
		counts = !g.stopped && g.hold.note(now, t.isProbe(), id, wait, cause)
	})
	return counts
}

// Probed reports whether the turn was a probe. Call it after Unavailable.
//
// skip is how long the message must stay out of its queue to miss the next probe, or 0. It is set
// for a message that was probed twice in a row and will never use an attempt: its queue may rank it
// above all others.
func (t Permit) Probed() (skip time.Duration, ok bool) {
	if t.probe == 0 {
		return 0, false
	}
	g := t.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	if h := &g.hold; len(h.witnesses) == threshold && h.probed[0] == h.probed[1] {
		const margin = 2 * time.Second // for the next subscription
		skip = max(time.Until(h.next), g.rate.pace()) + margin
	}
	return skip, true
}

// Abandon ends a turn without a result, so that another probe can start. It does nothing after any
// other method.
func (t Permit) Abandon() {
	if t.probe == 0 {
		return
	}
	t.gate.update(func(time.Time) {
		if t.isProbe() {
			t.gate.hold.probe = 0
		}
	})
}

// Refund gives back a turn in which no handler was called. It does nothing for the zero Turn.
func (t Permit) Refund() {
	if t.Granted() {
		t.gate.update(t.gate.rate.refund)
		t.Abandon()
	}
}
