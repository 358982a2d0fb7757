package timer

import (
	"context"
	"math"
	"time"
)

// Status says whether timers and schedules are being sent on time. The zero Status means that
// nothing is late.
type Status struct {
	// Overdue is the lateness of the oldest unsent message of a timer or schedule. It ignores
	// unsendable timers and paused schedules. Up to a few seconds are normal.
	Overdue time.Duration `json:"overdue_ns"`
	// Unsendable counts the timers that relays have given up on.
	Unsendable int64 `json:"unsendable"`
	// BackingOff counts the timers that have failed so often that their next attempt is over 30
	// seconds away. [Timers.Resend] ends that wait.
	BackingOff int64 `json:"backing_off,omitempty"`
	// Paused counts the paused schedules that have missed a run.
	Paused int64 `json:"paused"`
	// SchedulesUnseen is true if schedules may exist, but the database user cannot read them.
	SchedulesUnseen bool `json:"schedules_unseen"`
	// NeedsMigrate is true if no schedule can be stored until [Timers.Migrate] has upgraded the
	// tables. Timers are still sent.
	NeedsMigrate bool `json:"needs_migrate,omitempty"`
	// SchedulesBlocked is true if NeedsMigrate is true, and schedules are stored or
	// SchedulesUnseen is true. Their runs wait until Migrate has upgraded the tables.
	SchedulesBlocked bool `json:"schedules_blocked,omitempty"`
}

// A measurement is a Status with the details that a relay needs.
type measurement struct {
	Status
	access
	hasSchedules    bool          // schedules exist, or may exist if the user cannot read them
	stoppedLateness time.Duration // how late the oldest unsendable timer or paused schedule is
}

// Both statements select the current time, the earliest due time of the active rows, the earliest
// due time of the stopped (unsendable or paused) rows, and the number of stopped rows. Times are
// Unix seconds. The first statement also counts the timers that are backing off, and the second
// says whether any schedule exists.
const (
	timersStatusSQL = `
SELECT extract(epoch FROM clock_timestamp())::float8,
    extract(epoch FROM least((SELECT min(due) FROM ladder.timers), active.due))::float8,
    extract(epoch FROM stopped.due)::float8, stopped.n, active.backing_off
FROM (SELECT min(due), count(*) FILTER (WHERE ` + isBackingOffSQL + `) FROM ladder.outbox WHERE retry_at > '-infinity') AS active (due, backing_off),
    (SELECT min(due), count(*) FROM ladder.outbox WHERE retry_at = '-infinity') AS stopped (due, n)`
	schedulesStatusSQL = `
SELECT extract(epoch FROM clock_timestamp())::float8,
    extract(epoch FROM (SELECT min(next) FROM ladder.recurring WHERE NOT paused))::float8,
    extract(epoch FROM min(next))::float8, count(*), EXISTS (SELECT FROM ladder.recurring)
FROM ladder.recurring WHERE paused AND next <= now()`
)

// Status returns the combined state of all destinations, which relays also report to their
// [Observer]. Timers and schedules that are not yet due do not slow the call down.
func (t *Timers) Status(ctx context.Context, db DB) (Status, error) {
	return t.store.ReadStatus(ctx, db)
}

func (p postgres) ReadStatus(ctx context.Context, db DB) (Status, error) {
	m, err := p.measure(ctx, db)
	return m.Status, err
}

func (t *Timers) measure(ctx context.Context, db DB) (s measurement, err error) {
	add := func(statement string, counts ...any) error {
		var now float64
		var active, stopped *float64
		columns := append([]any{&now, &active, &stopped}, counts...)
		err := t.queryRow(ctx, db, statement).Scan(columns...)
		s.Overdue = max(s.Overdue, lateness(active, now))
		s.stoppedLateness = max(s.stoppedLateness, lateness(stopped, now))
		return err
	}
	if err := add(timersStatusSQL, &s.Unsendable, &s.BackingOff); err != nil {
		return s, err
	}
	if s.access, err = t.scheduleAccess(ctx, db); err != nil {
		return s, err
	}
	s.SchedulesUnseen = s.hidesSchedules
	s.hasSchedules = s.hidesSchedules
	if s.canRead {
		err = add(schedulesStatusSQL, &s.Paused, &s.hasSchedules)
	}
	s.NeedsMigrate = s.isOutdated
	s.SchedulesBlocked = s.isOutdated && s.hasSchedules
	return s, err
}

const century = 100 * 365 * 24 * time.Hour

// lateness returns now - *due, clamped between 0 and a century. It returns 0 if due is nil.
func lateness(due *float64, now float64) time.Duration {
	if due == nil {
		return 0
	}
	return time.Duration(math.Round(min(max(now-*due, 0), century.Seconds())*1e6)) * time.Microsecond
}

const reportInterval = 15 * time.Second

// pendingSQL estimates the number of waiting timers.
const pendingSQL = `(SELECT greatest(reltuples, 0)::bigint FROM pg_class WHERE oid = 'ladder.timers'::regclass)`

// A monitor is the part of a relay that reports the state of the tables to the Observer.
type monitor struct {
	*Relay
	pending    int64
	status     measurement
	measuredAt time.Time
	// deniedSince is when the monitor first noticed that the database user lacks permission to run
	// the schedules. It is zero if there is no such problem.
	deniedSince time.Time
	obstacle    string   // what an operator must do before schedules can run, or ""
	blocked     *failure // ongoing while there is an obstacle
}

// report measures once, calls the Observer, and returns the time until the next report.
func (m *monitor) report(ctx context.Context) (time.Duration, error) {
	err := m.measure(ctx)
	overdue := m.status.Overdue
	if !m.observer.countsStopped() {
		overdue = max(overdue, m.status.stoppedLateness)
	}
	// While the relay lacks permission to run the schedules, count that time as lateness. No other
	// metric would show the problem.
	if !m.deniedSince.IsZero() {
		overdue = max(overdue, m.measuredAt.Sub(m.deniedSince))
	}
	// While the database does not answer, assume that timers have been due since its last answer.
	m.observer.TimersWaiting(m.pending, overdue+time.Since(m.measuredAt))
	m.observer.TimersStopped(m.status.Unsendable, m.status.Paused)
	return reportInterval, err
}

func (m *monitor) measure(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, databaseTimeout)
	defer cancel()
	pending := pendingSQL
	if m.pool.refused.estimate.Load() {
		pending = `0`
	}
	query := `SELECT coalesce(` + requireWritableSQL + `, ` + pending + `)`
	if err := m.pool.QueryRow(ctx, m.timers.inSchema(query)).Scan(&m.pending); err != nil {
		return err
	}
	status, err := m.timers.measure(ctx, m.pool)
	if err != nil {
		return err
	}
	m.status = status
	m.measuredAt = time.Now()
	switch {
	case status.canUpdate || !status.hasSchedules:
		m.deniedSince = time.Time{}
	case m.deniedSince.IsZero():
		m.deniedSince = m.measuredAt
	}
	m.reportObstacle(ctx)
	return nil
}

// reportObstacle logs once why the relay cannot run the stored schedules.
func (m *monitor) reportObstacle(ctx context.Context) {
	var obstacle string
	switch {
	case m.status.SchedulesBlocked:
		obstacle = "call Migrate as the owner of the tables, which are outdated"
	case !m.deniedSince.IsZero():
		obstacle = "grant its user SELECT, INSERT, UPDATE and DELETE on the table"
	}
	switch {
	case obstacle == "":
		m.blocked.resolve(ctx)
	case obstacle != m.obstacle:
		m.blocked.begin()
		m.logger.ErrorContext(ctx, "timer relay: cannot run schedules: "+obstacle, "table", m.timers.inSchema("ladder.recurring"))
	}
	m.obstacle = obstacle
}
