package sim_test

import "time"

// stallCost is how late a stalled message may make the others in its holding queue. A publisher
// gives up after silenceLimit, and first lets its other messages finish.
const stallCost = silenceLimit + time.Second

// leftHolding checks a message that a holding queue passes on. checker.enqueued checks that it is
// not early.
func (c *checker) leftHolding(m message) {
	if c.original(m) != nil {
		c.history.failf("a copy of %s has waited in a holding queue", m.body)
		return
	}
	state := c.messages[m.body]
	state.wasHeld = true
	limit := stallCost
	for _, e := range c.scenario.events {
		if e.kind == clockAhead || e.kind == clockBehind {
			limit += e.length
		}
	}
	if late := time.Since(state.due); late > limit+precision {
		c.history.failf("%s has left its holding queue %v late", m.body, late)
	}
}
