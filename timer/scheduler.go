package timer

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
)

// A scheduler is the part of a relay that turns due schedules into messages, called runs. Runs have
// their own publishing loop, so that timers are not delayed when many schedules fire on the hour.
type scheduler struct {
	*Relay
	canRun bool // the tables are up to date, and the database user can read and update schedules
	// unparsable lists the "zone cron" pairs that this release cannot parse, because a newer
	// release has written them. Such schedules stay due for other relays, and count as overdue.
	unparsable []string
}

// Statements that find due schedules. $1 is scheduler.unparsable. $2 lists the destinations to skip
// because they have too many messages in flight.
var (
	fromActiveSchedulesSQL = ` FROM ladder.recurring WHERE NOT paused AND isfinite(next) AND zone || ' ' || cron <> ALL ($1::text[])`

	nextRunSQL = `
SELECT (SELECT ` + microsUntilSQL("next") + fromActiveSchedulesSQL + ` ORDER BY next LIMIT 1)`

	dueSchedulesSQL = `
SELECT destination, key, cron, zone, (extract(epoch FROM skip_late) * 1e6)::bigint, ` + clampSQL(spanStartSQL) + `, ` + clampSQL("next") + `, now()
FROM (
    SELECT destination, key, cron, zone, skip_late, next, span_from, span_for` + fromActiveSchedulesSQL + `
    AND next <= now() AND destination <> ALL ($2::text[]) ORDER BY next LIMIT 500 FOR UPDATE SKIP LOCKED
) AS r`
)

// claimRunsSQL advances schedules and inserts their runs into the outbox. The arguments are the
// slices of dueSchedules. The statement returns only keys, because sending large bodies to a frozen
// relay would block the server, and the idle timeout of beginSQL would never fire.
const claimRunsSQL = `
WITH advanced AS (
    UPDATE ladder.recurring AS r SET next = a.next
    FROM unnest($1::text[], $2::text[], $3::text[], $4::text[], $5::timestamptz[], $6::timestamptz[]) AS a (destination, key, run, headers, due, next)
    WHERE r.destination = a.destination AND r.key = a.key
    RETURNING r.destination, a.run, a.due, a.next, r.content_type, r.headers || a.headers::jsonb AS headers, r.body
)
INSERT INTO ladder.outbox (` + timerColumnsSQL + `, retry_at)
SELECT destination, run, due, gen_random_uuid(), content_type, headers, body, ` + leaseSQL + `
FROM advanced WHERE due < next RETURNING destination, key, message_id::text`

var claimedRunsSQL = `SELECT ` + messageColumnsSQL + ` FROM ladder.outbox, ` + joinRowKeysSQL

// dueSchedules holds schedules and their runs as parallel slices. If SkipLate has left a schedule
// with no run to send, its due and next times are equal.
type dueSchedules struct {
	destinations, keys, runKeys, headers []string
	due, next                            []time.Time
	skipped                              []int // indexes of the schedules that had runs dropped by SkipLate
}

func (d *dueSchedules) add(destination, key string, r run, skipped bool) {
	if skipped {
		d.skipped = append(d.skipped, len(d.keys))
	}
	d.destinations = append(d.destinations, destination)
	d.keys = append(d.keys, key)
	d.runKeys = append(d.runKeys, r.key(key))
	d.headers = append(d.headers, r.headersJSON(key))
	d.due = append(d.due, r.due)
	d.next = append(d.next, r.next)
}

// untilNextRun returns the time until the next run is due, or pollInterval if there is none.
func (s *scheduler) untilNextRun(ctx context.Context) (wait time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, databaseTimeout)
	defer cancel()
	if !s.canRun {
		access, err := s.timers.scheduleAccess(ctx, s.pool)
		if s.canRun = access.canUpdate && !access.isOutdated; !s.canRun {
			return pollInterval, err // monitor.reportObstacle logs the reason
		}
	}
	var micros *int64
	err = s.pool.QueryRow(ctx, s.timers.inSchema(nextRunSQL), s.unparsable).Scan(&micros)
	if s.canRun = err == nil; micros == nil {
		return pollInterval, err
	}
	return fromMicros(*micros), err
}

// claim advances a batch of due schedules and adds their runs to the outbox, in one transaction. If
// claim fails after the commit, the runs stay in the outbox, and are retried after 30 seconds.
func (s *scheduler) claim(ctx context.Context, d *dispatcher, gotRow func()) (batch []claimedTimer, taken int, err error) {
	var due dueSchedules
	var runs rowKeys
	err = pgx.BeginTxFunc(ctx, s.pool, pgx.TxOptions{BeginQuery: s.pool.beginSQL()}, func(tx pgx.Tx) error {
		if due, err = s.lockDue(ctx, tx, d.congestedDestinations()); err != nil || len(due.keys) == 0 {
			return err
		}
		rows, err := tx.Query(ctx, s.timers.inSchema(claimRunsSQL), due.destinations, due.keys, due.runKeys, due.headers, due.due, due.next)
		if err == nil {
			var destination, key, id string
			_, err = pgx.ForEachRow(rows, []any{&destination, &key, &id}, func() error {
				runs.add(destination, key, id)
				return nil
			})
		}
		return err
	})
	if err != nil {
		return nil, 0, err
	}
	s.reportSkipped(ctx, due)
	if len(runs.ids) > 0 {
		stopRenewing := d.keepLeased(&runs)
		defer stopRenewing()
		err = s.pool.withIndexScans(ctx, func(b *pgx.Batch) {
			b.Queue(s.timers.inSchema(claimedRunsSQL), runs.destinations, runs.keys, runs.ids).Query(func(rows pgx.Rows) (err error) {
				batch, err = collectClaimed(rows, gotRow)
				return err
			})
		})
	}
	return batch, len(due.keys), err
}

// lockDue locks a batch of due schedules, and computes their runs.
func (s *scheduler) lockDue(ctx context.Context, tx pgx.Tx, congested []string) (due dueSchedules, err error) {
	rows, err := tx.Query(ctx, s.timers.inSchema(dueSchedulesSQL), s.unparsable, congested)
	if err != nil {
		return due, err
	}
	var (
		destination, key, expression, zone string
		skipLate                           int64
		start                              *time.Time
		next, now                          time.Time
	)
	columns := []any{&destination, &key, &expression, &zone, &skipLate, &start, &next, &now}
	_, err = pgx.ForEachRow(rows, columns, func() error {
		times, err := parseSchedule(expression, zone)
		if err != nil {
			s.ignoreUnparsable(ctx, zone+" "+expression, "destination", destination, "key", key, "error", err)
			return nil
		}
		r, skipped := dueRun(times, time.Duration(skipLate)*time.Microsecond, start, next, now)
		due.add(destination, key, r, skipped)
		return nil
	})
	return due, err
}

// ignoreUnparsable adds a "zone cron" pair to s.unparsable, and logs an error the first time.
func (s *scheduler) ignoreUnparsable(ctx context.Context, pair string, details ...any) {
	if !slices.Contains(s.unparsable, pair) {
		s.unparsable = append(s.unparsable, pair)
		s.logger.ErrorContext(ctx, "timer relay: cannot read a schedule, and does not run it: upgrade this program", details...)
	}
}

func (s *scheduler) reportSkipped(ctx context.Context, due dueSchedules) {
	if len(due.skipped) == 0 {
		return
	}
	first := due.skipped[0]
	s.logger.WarnContext(ctx, "timer relay: dropped runs that were later than SkipLate",
		"schedules", len(due.skipped), "destination", due.destinations[first], "key", due.keys[first])
	for _, i := range due.skipped {
		s.observer.RunsSkipped(due.destinations[i])
	}
}
