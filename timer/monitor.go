package timer

import (
	"context"
	"time"
)

// measurePause is the time between two reports to the Observer.
const measurePause = 15 * time.Second

const (
	// measureSQL returns an estimate of how many timers wait, for how many microseconds the oldest
	// one has been due, and how many are unsendable. Those count as due only if $1 is true.
	measureSQL = `
SELECT coalesce(` + writableSQL + `, (SELECT greatest(reltuples, 0)::bigint FROM pg_class WHERE oid = 'ladder.timers'::regclass)),
    greatest(0, extract(epoch FROM clock_timestamp() - least(
        (SELECT min(due) FROM ladder.timers), (SELECT min(due) FROM ladder.outbox WHERE $1::bool OR retry_at > '-infinity'))) * 1e6)::bigint,
    (SELECT count(*) FROM ladder.outbox WHERE retry_at = '-infinity')`

	// measureSchedulesSQL returns for how many microseconds the oldest run has been due, and how
	// many paused schedules have missed one. Those count as due only if $1 is true.
	measureSchedulesSQL = `
SELECT greatest(0, extract(epoch FROM clock_timestamp() - least(
        (SELECT min(next) FROM ladder.recurring WHERE NOT paused), (SELECT min(next) FROM ladder.recurring WHERE paused AND $1::bool))) * 1e6)::bigint,
    (SELECT count(*) FROM ladder.recurring WHERE paused AND next <= now())`
)

// A monitor is the part of a relay that tells the Observer about the state of the tables.
type monitor struct {
	*Relay
	last    measurement
	lastAt  time.Time
	refused time.Time // since when there are schedules that the user may not use
}

type measurement struct {
	pending, unsendable, paused int64
	overdue                     time.Duration
}

// report is the monitor's step.
func (m *monitor) report(ctx context.Context) (time.Duration, error) {
	stopped, counts := m.observer.(StoppedObserver)
	now, err := m.measure(ctx, !counts)
	if err == nil {
		m.last, m.lastAt = now, time.Now()
	}
	// While the database does not answer, assume that timers have been due since its last answer.
	m.observer.TimersWaiting(m.last.pending, m.last.overdue+time.Since(m.lastAt))
	if counts {
		stopped.TimersStopped(m.last.unsendable, m.last.paused)
	}
	return measurePause, err
}

func (m *monitor) measure(ctx context.Context, stoppedAreOverdue bool) (now measurement, err error) {
	ctx, cancel := context.WithTimeout(ctx, databaseTimeout)
	defer cancel()
	var timers, runs int64
	if err := m.pool.QueryRow(ctx, m.timers.sql(measureSQL), stoppedAreOverdue).Scan(&now.pending, &timers, &now.unsendable); err != nil {
		return now, err
	}
	access, err := m.timers.scheduleAccess(ctx, m.pool)
	switch {
	case err != nil:
	case access.usable:
		m.refused = time.Time{}
		err = m.pool.QueryRow(ctx, m.timers.sql(measureSchedulesSQL), stoppedAreOverdue).Scan(&runs, &now.paused)
	case access.used: // they may be due, and nothing else would tell
		if m.refused.IsZero() {
			m.refused = time.Now()
			m.logger.ErrorContext(ctx, "timer relay: runs no schedules: grant its user SELECT, INSERT, UPDATE and DELETE on the table",
				"table", m.timers.sql("ladder.recurring"))
		}
		runs = time.Since(m.refused).Microseconds()
	}
	now.overdue = time.Duration(max(timers, runs)) * time.Microsecond
	return now, err
}
