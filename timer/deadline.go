package timer

import (
	"time"

	"github.com/rabbitladder/ladder/timer/internal/storage"
)

// A timer's deadline is text in its headers. No statement converts that text to a time, because an
// invalid one would fail the statement, and abort the caller's transaction. Only an edit by hand
// can store such a deadline, and it makes the timer unsendable.

const (
	deadlineTextSQL = `headers ->> '` + storage.HeaderDeadline + `'`
	// deadlineSQL selects the text of a timer's deadline, for a storedDeadline.
	deadlineSQL = deadlineTextSQL + ` AS stored_deadline`
)

// A storedDeadline is the part of a query's row that deadlineSQL selects.
type storedDeadline struct {
	Text string `json:"stored_deadline"`
}

func (d storedDeadline) parse() time.Time {
	deadline, _ := storage.ParseDeadline(d.Text)
	return deadline
}

// newlyMissesDeadlineSQL returns the condition that a timer is due before its deadline, and would
// not be at newDue. The condition is NULL if the timer has no deadline in UTC.
//
// Times in UTC sort as their texts do, once the final Z is removed. A deadline has no trailing
// zeros in its fraction, so it sorts no later than the same instant with six digits.
func newlyMissesDeadlineSQL(newDue string) string {
	const deadline = `substring(` + deadlineTextSQL + ` FROM '^(.*)Z$') COLLATE "C"`
	asText := func(at string) string {
		return `to_char((` + at + `) AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US')`
	}
	return deadline + ` <= ` + asText(newDue) + ` AND ` + deadline + ` > ` + asText(clampSQL("due"))
}
