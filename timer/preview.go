package timer

import (
	"fmt"
	"time"

	"github.com/rabbitladder/ladder"
)

const maxNextRuns = 10_000

// NextRuns returns the first n runs of a schedule after a time, in the schedule's zone. It needs no
// database, and looks only at Cron and Zone. Use it to check them, or to show them to a user before
// you call [Timers.Repeat].
//
// The error wraps [ErrInvalidSchedule], or [ladder.ErrInvalidConfig] if n is not from 1 to 10,000.
func (r Recurring) NextRuns(after time.Time, n int) ([]time.Time, error) {
	times, err := parseSchedule(r.Cron, r.Zone)
	if err != nil {
		return nil, err
	}
	if n < 1 || n > maxNextRuns {
		return nil, fmt.Errorf("%w: %d runs: must be from 1 to %d", ladder.ErrInvalidConfig, n, maxNextRuns)
	}
	runs := make([]time.Time, n)
	for i := range runs {
		after = times.Next(after)
		runs[i] = after
	}
	return runs, nil
}
