package sim_test

import (
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
)

// This file has the invariants for MaxAge.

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
