// Package setting finds durations in a configuration that lack their unit. Go reads a plain number,
// as in MaxAge: 600, as nanoseconds.
package setting

import (
	"fmt"
	"time"
)

// LacksUnit reports whether d is so short that it probably lacks its unit.
func LacksUnit(d time.Duration) bool { return 0 < d && d < time.Millisecond }

// CheckLimit returns an error if a time limit lacks its unit. It also refuses 1 ns, because no work
// could meet that limit.
func CheckLimit(name string, limit time.Duration) error {
	if LacksUnit(limit) {
		return fmt.Errorf("%s %v: must be at least 1ms; a plain number means nanoseconds, so give it a unit, as in %d * time.Second",
			name, limit, int64(limit))
	}
	return nil
}

// CheckWait is like CheckLimit, for a setting that can mean "at once". Zero usually selects the
// default, so a program says that with 1 ns.
func CheckWait(name string, wait time.Duration) error {
	if wait == time.Nanosecond {
		return nil
	}
	return CheckLimit(name, wait)
}

// AsLimit rounds a positive duration up so that CheckLimit accepts it. It is for a duration that is
// known to have its unit, such as that of a flag.
func AsLimit(d time.Duration) time.Duration {
	if LacksUnit(d) {
		return time.Millisecond
	}
	return d
}
