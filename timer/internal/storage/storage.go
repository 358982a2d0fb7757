// Package storage has what package timer shares with the store of package timertest. Package timer
// sets the variables.
package storage

import (
	"time"

	"github.com/rabbitladder/ladder/timer/internal/cron"
)

// A Record is a valid timer in the form that statements take.
type Record struct {
	Destination string     `json:"destination"`
	Key         string     `json:"key"`
	At          *time.Time `json:"at,omitempty"`
	Micros      int64      `json:"micros"` // the delay, if At is nil
	ContentType string     `json:"content_type"`
	Headers     string     `json:"headers"` // JSON
	Body        []byte     `json:"body,omitempty"`
	IfAbsent    bool       `json:"if_absent"`
}

// A Run is a message of a schedule. It is empty if From is not before Until.
type Run struct {
	Key         string
	Headers     map[string]string // in addition to those of the schedule
	From, Until time.Time
}

var (
	// NewTimers is like timer.New, with another store and another first year for due times. Its type
	// is any, because this package cannot import timer.
	//
	//	func(config timer.Config, store any, firstYear int) (*timer.Timers, error)
	NewTimers any

	// DueRun returns the run of the schedule with that key, which has been due since next.
	DueRun func(key string, times cron.Schedule, skipLate time.Duration, next, now time.Time) Run

	// AddedRun returns the run that RunNow adds to the schedule with that key.
	AddedRun func(key string, times cron.Schedule, now time.Time) Run

	// LastAttempt returns after which attempt a relay gives up on a message that fails with err.
	LastAttempt func(err error) int32
)
