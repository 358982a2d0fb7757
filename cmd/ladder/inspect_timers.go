package main

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rabbitladder/ladder/timer"
)

// timersCheckTimeout keeps an unresponsive database from delaying the report about the broker.
const timersCheckTimeout = 3 * time.Second

// A timersCheck has the status of timers and schedules, or the reason why it is unknown.
type timersCheck struct {
	*timer.Status
	Error string `json:"error,omitempty"`
}

// checkTimers returns nil if no database is configured.
func (f *ladderFlags) checkTimers(ctx context.Context) *timersCheck {
	if f.Database == "" {
		return nil
	}
	limit := min(f.Timeout, timersCheckTimeout)
	end := time.Now().Add(limit)
	ctx, cancel := context.WithDeadline(ctx, end)
	defer cancel()
	var status timer.Status
	err := f.withTimers(ctx, func(ctx context.Context, timers *timer.Timers, db *pgx.Conn) (err error) {
		status, err = timers.Status(ctx, db)
		return err
	})
	switch {
	case err == nil:
		return &timersCheck{Status: &status}
	case !time.Now().Before(end):
		return &timersCheck{Error: fmt.Sprintf("the database has not answered within %s", limit)}
	}
	return &timersCheck{Error: redactPasswords(f.describeError(err), false)}
}

// problems returns a paragraph for each problem.
func (c *timersCheck) problems() (all []string) {
	if c == nil {
		return nil
	}
	if c.Status == nil {
		return []string{"NOT SEEN: timers could not be checked: " + escapeControls(c.Error, "")}
	}
	if c.Overdue > time.Minute {
		all = append(all, "TIMERS: A timer or schedule is overdue by "+formatDuration(c.Overdue.Round(time.Second))+".\n"+
			"  Check that a relay is running, and read its log. `ladder timers schedules --stopped` shows overdue schedules.")
	}
	if c.Unsendable > 0 {
		all = append(all, "TIMERS: Relays have given up on "+pluralize(int(c.Unsendable), "unsendable timer")+".\n"+
			"  `ladder timers list --unsendable` shows why.")
	}
	if c.Paused > 0 {
		all = append(all, "TIMERS: "+pluralize(int(c.Paused), "paused schedule")+" missed a run.\n"+
			"  See `ladder timers schedules --stopped`. `ladder timers resume DESTINATION KEY` ends a pause.")
	}
	if c.SchedulesUnseen {
		all = append(all, "NOT SEEN: schedules, because the database user may not read them. `ladder timers schedules` says what to grant.")
	}
	return all
}
