package timer

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rabbitladder/ladder/timer/internal/storage"
)

// This file has the statements of the table recurring_jobs. jobs.go says how relays use it.

func intervalSQL(d time.Duration) string { return fmt.Sprintf(`interval '%d s'`, d/time.Second) }

// namesSQL turns a JSON array of ScheduleName in the given argument into rows.
func namesSQL(argument string) string {
	return `json_to_recordset(` + argument + `::text::json) AS names (destination text, key text)`
}

var isRememberedSQL = `deleted_at > clock_timestamp() - ` + intervalSQL(deletedJobMemory)

// readJobsSQL selects a jobState for each job in $1, and for each schedule or former job with the
// prefix $2. The subqueries have a limit, so that PostgreSQL looks each row up by its key.
var readJobsSQL = onPrimarySQL + `
WITH given AS (
    SELECT j.*, row_number() OVER () - 1 AS place FROM ` + inputSchedulesSQL + `
), known AS (
    SELECT destination, key FROM (` + schedulesWithPrefixSQL + `) AS stored
    UNION SELECT destination, key FROM ladder.recurring_jobs WHERE ` + keyHasPrefixSQL + `
), compared AS (
    SELECT n.destination, n.key, n.place, r.key IS NOT NULL AS is_stored,
        (r.cron, r.zone, r.skip_late, r.content_type, r.headers, r.body) = (n.cron, n.zone,
            n.skip_micros * interval '1 microsecond', n.content_type, n.headers::jsonb, decode(coalesce(n.body, ''), 'base64')) AS is_equal,
        j.misses IS NOT NULL AS is_counted, j.misses, ` + isRememberedSQL + ` AS is_remembered
    FROM (given FULL JOIN known USING (destination, key)) AS n
    LEFT JOIN LATERAL (SELECT key, cron, zone, skip_late, content_type, headers, body
        FROM ladder.recurring WHERE destination = n.destination AND key = n.key LIMIT 1) AS r ON true
    LEFT JOIN LATERAL (SELECT misses, deleted_at FROM ladder.recurring_jobs WHERE destination = n.destination AND key = n.key LIMIT 1) AS j ON true
)
SELECT coalesce(json_agg(compared ORDER BY destination, key), '[]')::text FROM compared`

func (t *Timers) readJobs(ctx context.Context, db DB, list *jobList) ([]jobState, error) {
	given, err := toJSON(list.schedules)
	if err != nil {
		return nil, err
	}
	return scanJSON[[]jobState](db.QueryRow(ctx, t.inSchema(readJobsSQL), given, list.prefix))
}

// countMissesSQL resets the counts of the schedules in $1, and raises those of the schedules in $2,
// unless they have changed within the last jobsInterval. A time in the future means that the clock
// was set back.
var countMissesSQL = `
INSERT INTO ladder.recurring_jobs AS j (destination, key, misses, counted_at)
SELECT destination, key, misses, clock_timestamp()
FROM (SELECT destination, key, 0 AS misses FROM ` + namesSQL("$1") + ` UNION ALL SELECT destination, key, 1 FROM ` + namesSQL("$2") + `) AS counted
ORDER BY key COLLATE "C", destination COLLATE "C"
ON CONFLICT (key, destination) DO UPDATE SET
    misses = CASE WHEN excluded.misses = 0 THEN 0 ELSE j.misses + 1 END, counted_at = excluded.counted_at
WHERE excluded.misses = 0 OR j.counted_at NOT BETWEEN clock_timestamp() - ` + intervalSQL(jobsInterval) + ` AND clock_timestamp()`

func (t *Timers) countMisses(ctx context.Context, db DB, confirmed, missed []ScheduleName) error {
	return t.execOnNames(ctx, db, countMissesSQL, confirmed, missed)
}

// execOnNames runs a statement whose arguments are for namesSQL.
func (t *Timers) execOnNames(ctx context.Context, db DB, statement string, lists ...[]ScheduleName) (err error) {
	args := make([]any, len(lists))
	for i, names := range lists {
		if args[i], err = toJSON(names); err != nil {
			return err
		}
	}
	return ignoreNoRows(db.QueryRow(ctx, t.inSchema(statement), args...).Scan())
}

// jobsLockTimeoutSQL makes a relay give way to a user's transaction that has locked a schedule. The
// relay's own locks would otherwise delay other schedules. The time is shorter than PostgreSQL's
// default deadlock_timeout, so that the user's transaction does not fail.
const jobsLockTimeoutSQL = `SET LOCAL lock_timeout = '200ms'`

// tryLockJobs takes the lock of SyncSchedules for a prefix, if that lock is free. It then locks the
// counts, so that no relay can confirm a schedule that is about to end.
func (t *Timers) tryLockJobs(ctx context.Context, tx pgx.Tx, prefix string) (locked bool, err error) {
	err = tx.QueryRow(ctx, t.inSchema(`SELECT pg_try_advisory_xact_lock(`+prefixLockSQL("$1")+`)`), prefix).Scan(&locked)
	if err != nil || !locked {
		return false, err
	}
	const lockCountsSQL = `SELECT FROM ladder.recurring_jobs WHERE starts_with(key, $1::text) ORDER BY key, destination FOR UPDATE`
	_, err = tx.Exec(ctx, t.inSchema(lockCountsSQL), prefix)
	return err == nil, err
}

// restoreJobsSQL gives the schedules in $1, which were just added, the state that they had when
// they were deleted. As after Repeat, a run that is due is still sent, and the next span begins
// where the last one ended. Each state is used only once. A trigger has saved it, because a relay's
// older copy could double a run or undo a pause.
var restoreJobsSQL = `
WITH used AS (
    UPDATE ladder.recurring_jobs AS r SET deleted_at = NULL FROM ` + namesSQL("$1") + `
    WHERE r.destination = names.destination AND r.key = names.key AND ` + isRememberedSQL + `
    RETURNING r.destination, r.key, r.paused, ` + spanStartSQL + ` AS span_start,
        CASE WHEN r.next <= clock_timestamp() THEN r.next END AS missed
)
UPDATE ladder.recurring AS r SET paused = used.paused, span_from = span_start, next = coalesce(missed, next), span_for = coalesce(missed, next)
FROM used WHERE r.destination = used.destination AND r.key = used.key`

// endJobsSQL ends the schedules in $1, and deletes the counts of the former jobs in $2.
var endJobsSQL = `
WITH others AS (SELECT destination, key FROM ` + namesSQL("$1") + `), ` + endOthersSQL + `
DELETE FROM ladder.recurring_jobs AS j USING ` + namesSQL("$2") + ` WHERE j.destination = names.destination AND j.key = names.key`

// applyAdditions stores the missing jobs of a plan. It needs the lock of tryLockJobs.
func (t *Timers) applyAdditions(ctx context.Context, tx pgx.Tx, plan jobPlan) error {
	if err := t.storeJobs(ctx, tx, plan.add); err != nil {
		return err
	}
	return t.execOnNames(ctx, tx, restoreJobsSQL, namesOf(plan.add))
}

// applyChanges changes, ends and forgets the jobs of a plan. It needs the lock of tryLockJobs.
func (t *Timers) applyChanges(ctx context.Context, tx pgx.Tx, plan jobPlan) error {
	if err := t.storeJobs(ctx, tx, plan.change); err != nil {
		return err
	}
	return t.execOnNames(ctx, tx, endJobsSQL, plan.end, plan.forget)
}

func (t *Timers) storeJobs(ctx context.Context, tx pgx.Tx, jobs []storage.Recurring) error {
	if _, err := (postgres{t}).putSchedules(ctx, tx, jobs); err != nil {
		return err
	}
	return t.countMisses(ctx, tx, namesOf(jobs), nil)
}

// canReadJobsSQL is false if the tables are outdated, or the user has no grant on recurring_jobs.
const canReadJobsSQL = `coalesce(has_table_privilege(to_regclass('ladder.recurring_jobs'), 'SELECT'), false)`

var jobKeysSQL = `
SELECT coalesce(json_agg(key ORDER BY key), '[]')::text FROM ladder.recurring_jobs
WHERE destination = $1::text AND key BETWEEN $2::text AND $3::text AND misses < ` + strconv.Itoa(missesToEnd)

// markJobs sets Job in a sorted page of schedules, which must not be empty.
func (t *Timers) markJobs(ctx context.Context, db DB, destination string, page []ScheduleEntry) error {
	first, last := page[0], page[len(page)-1]
	keys, err := scanJSON[[]string](t.queryRow(ctx, db, jobKeysSQL, destination, first.Key, last.Key))
	for i := range page {
		page[i].Job = slices.Contains(keys, page[i].Key)
	}
	return err
}
