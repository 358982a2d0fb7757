package timer

import (
	"context"
	"time"
)

// measureWait is the time between two reports to the Observer.
const measureWait = 15 * time.Second

// pendingSQL returns an estimate of how many timers wait.
const pendingSQL = `
SELECT coalesce(` + writableSQL + `, (SELECT greatest(reltuples, 0)::bigint FROM pg_class WHERE oid = 'ladder.timers'::regclass))`

// A monitor is the part of a relay that tells the Observer about the state of the tables.
type monitor struct {
	*Relay
	pending int64
	status  measurement
	at      time.Time // of the last measurement
	refused time.Time // since when there are schedules that the user may not use
}

// report is the monitor's step.
func (m *monitor) report(ctx context.Context) (time.Duration, error) {
	err := m.measure(ctx)
	overdue := m.status.Overdue
	stopped, counts := m.observer.(StoppedObserver)
	if !counts {
		overdue = max(overdue, m.status.stopped)
	}
	if !m.refused.IsZero() { // they may be due, and nothing else would tell
		overdue = max(overdue, m.at.Sub(m.refused))
	}
	// While the database does not answer, assume that timers have been due since its last answer.
	m.observer.TimersWaiting(m.pending, overdue+time.Since(m.at))
	if counts {
		stopped.TimersStopped(m.status.Unsendable, m.status.Paused)
	}
	return measureWait, err
}

func (m *monitor) measure(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, databaseTimeout)
	defer cancel()
	if err := m.pool.QueryRow(ctx, m.timers.sql(pendingSQL)).Scan(&m.pending); err != nil {
		return err
	}
	status, err := m.timers.measure(ctx, m.pool)
	if err != nil {
		return err
	}
	m.status, m.at = status, time.Now()
	switch {
	case status.usable || !status.used:
		m.refused = time.Time{}
	case m.refused.IsZero():
		m.refused = m.at
		m.logger.ErrorContext(ctx, "timer relay: cannot run schedules: grant its user SELECT, INSERT, UPDATE and DELETE on the table",
			"table", m.timers.sql("ladder.recurring"))
	}
	return nil
}
