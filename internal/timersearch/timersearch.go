// Package timersearch has the result of a search for a text in the timers' tables. Package timer
// searches, and package overview presents the result. Neither can import the other.
package timersearch

import (
	"slices"
	"time"
)

// The names of the tables, as users know them.
const (
	Timers    = "timers"
	Outbox    = "outbox"
	Schedules = "schedules"
)

// A Scope maps the names of tables to the only destinations that are searched in them. A table that
// the Scope lacks is searched whole. A schedule's body and headers are those of its timers, so
// they are searched only if the destination is also in the scope of [Timers].
type Scope map[string][]string

// HidesContentOfSchedules reports whether only the keys of some schedules are searched.
func (s Scope) HidesContentOfSchedules() bool {
	timers, areTimersLimited := s[Timers]
	schedules, areSchedulesLimited := s[Schedules]
	if !areTimersLimited || !areSchedulesLimited {
		return areTimersLimited
	}
	return slices.ContainsFunc(schedules, func(destination string) bool { return !slices.Contains(timers, destination) })
}

// A Table has the matches in one table.
type Table struct {
	Name string
	// Rows are sorted by destination and key.
	Rows []Row
	// IsCut is true if the search has stopped at its limit of rows, so that more can match.
	IsCut bool
	// Err says why the table could not be searched, for example for lack of a permission.
	Err error
}

// A Row is a timer or a schedule that has the text.
type Row struct {
	Destination, Key string
	// KeyMatches is true if the key has the text, so that a list with that search shows the row.
	KeyMatches bool
	// Due is the timer's due time or the schedule's next run. It is zero if there is none.
	Due time.Time
	// LastError is why the last attempt to send a row of the outbox has failed, or "".
	LastError string
}
