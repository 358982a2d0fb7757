package timer

import (
	"context"
	"time"
)

const reportInterval = 15 * time.Second

// pendingSQL estimates the number of waiting timers.
const pendingSQL = `
SELECT coalesce(` + requireWritableSQL + `, (SELECT greatest(reltuples, 0)::bigint FROM pg_class WHERE oid = 'ladder.timers'::regclass))`

// A monitor is the part of a relay that reports the state of the tables to the Observer.
type monitor struct {
	*Relay
	pending    int64
	status     measurement
	measuredAt time.Time
	// deniedSince is when the monitor first found schedules that the database user has no
	// permission to run, or zero.
	deniedSince time.Time
}

// report measures once, calls the Observer, and returns the time until the next report.
func (m *monitor) report(ctx context.Context) (time.Duration, error) {
	err := m.measure(ctx)
	overdue := m.status.Overdue
	stopped, countsStopped := m.observer.(StoppedObserver)
	if !countsStopped {
		overdue = max(overdue, m.status.stoppedLateness)
	}
	// Count schedules that the relay may not run as overdue, because no other metric shows them.
	if !m.deniedSince.IsZero() {
		overdue = max(overdue, m.measuredAt.Sub(m.deniedSince))
	}
	// While the database does not answer, assume that timers have been due since its last answer.
	m.observer.TimersWaiting(m.pending, overdue+time.Since(m.measuredAt))
	if countsStopped {
		stopped.TimersStopped(m.status.Unsendable, m.status.Paused)
	}
	return reportInterval, err
}

func (m *monitor) measure(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, databaseTimeout)
	defer cancel()
	if err := m.pool.QueryRow(ctx, m.timers.inSchema(pendingSQL)).Scan(&m.pending); err != nil {
		return err
	}
	status, err := m.timers.measure(ctx, m.pool)
	if err != nil {
		return err
	}
	m.status, m.measuredAt = status, time.Now()
	switch {
	case status.canUpdate || !status.hasData:
		m.deniedSince = time.Time{}
	case m.deniedSince.IsZero():
		m.deniedSince = m.measuredAt
		m.logger.ErrorContext(ctx, "timer relay: cannot run schedules: grant its user SELECT, INSERT, UPDATE and DELETE on the table",
			"table", m.timers.inSchema("ladder.recurring"))
	}
	return nil
}
