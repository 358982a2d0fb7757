package timer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/timer/internal/cron"
	"github.com/rabbitladder/ladder/timer/internal/storage"
)

// ErrInvalidSchedule is wrapped by the error for a wrong Cron, Zone or SkipLate of a [Recurring].
// The error names the field and the rule.
var ErrInvalidSchedule = errors.New("ladder: invalid schedule")

// maxScheduleKeyBytes leaves room for the timestamp that is appended to form the timer key of each
// run.
const maxScheduleKeyBytes = 230

// Recurring is a schedule: a message to publish again and again. Each of these messages is a run,
// and has its own MessageId.
type Recurring struct {
	// Destination is the destination that consumers bind their queues to, or a result of
	// [ToExchange].
	Destination string
	// Key identifies the schedule within its destination, for example "digest:42". The key is
	// required, and has at most 230 bytes. It does not conflict with a timer that has the same key.
	// Each run carries the key in the header "recurring-key".
	Key string
	// Cron says when runs are due, as in crontab(5): minute, hour, day of the month, month and day
	// of the week. For example "30 8 * * MON" or "@daily". As in Spring and robfig/cron, a field
	// for seconds can come first, "L" is the last day, and "MON#2" is the second Monday.
	//
	// Cron can also be an interval of a second or more, such as "@every 45m" or "@every 2w from
	// 2027-01-04 09:00". If the "from" time is in the past, the runs until now are skipped. The
	// times of later runs do not depend on when Repeat is called. [Recurring.NextRuns] shows these
	// times, and docs/reference/schedules.md has the whole syntax.
	//
	// If a clock change skips 02:30, a run for that time comes at 03:30. If 02:30 occurs twice, the
	// run comes the first time. Only schedules that run in every hour also run in the repeated
	// hour.
	Cron string
	// Zone is the time zone of Cron, such as "Europe/Berlin". Defaults to "UTC", unless Cron begins
	// with a zone, as in "CRON_TZ=Europe/Berlin".
	//
	// "EST" and "MST" have no daylight saving time, so they are refused, unless the schedule is
	// already stored with that zone. Name a place instead, such as "America/New_York".
	Zone string
	// SkipLate is how late a run may be when a relay finds it, for example after an outage. The
	// relay drops older runs, and no [Span] covers their time. A run can still become late in its
	// queue, which a handler detects with [Superseded]. If set, SkipLate must be at least a second.
	// Defaults to 0, which means no limit: a single run then replaces all missed runs.
	SkipLate time.Duration
	// ContentType, Headers and Body are sent with each run, as for a [Timer].
	ContentType string
	Headers     map[string]string
	Body        []byte
}

const maxNextRuns = 10_000

// NextRuns returns the first n runs of a schedule after a time, in the schedule's zone. NextRuns
// needs no database, and looks only at Cron and Zone. Use it to validate these fields, or to show
// the runs to a user before you call [Timers.Repeat]. NextRuns accepts the zones "EST" and "MST",
// because a stored schedule can have them, but Repeat refuses them for other schedules.
//
// The error wraps [ErrInvalidSchedule], or [ladder.ErrInvalidConfig] if n is not from 1 to 10,000.
func (r Recurring) NextRuns(after time.Time, n int) ([]time.Time, error) {
	times, err := parseSchedule(r.Cron, r.Zone)
	if err != nil {
		return nil, err
	}
	if n < 1 || n > maxNextRuns {
		return nil, fmt.Errorf("%w: %d runs: must be from 1 to %d", ladder.ErrInvalidConfig, n, maxNextRuns)
	}
	runs := make([]time.Time, n)
	for i := range runs {
		after = times.Next(after)
		runs[i] = after
	}
	return runs, nil
}

// Repeat stores a schedule, or changes the one with the same destination and key. The result says
// whether anything has changed. If db is a transaction, the change takes effect on commit.
//
// A program can call Repeat at each start, because repeating a call changes nothing. The next run
// moves only if Cron or Zone changes, and a run that is already due is still sent. After a change,
// the next run's [Span] still begins where the previous Span ended. A paused schedule stays paused.
// A schedule lasts until [Timers.EndRepeat], even if no program calls Repeat any more. For
// schedules that are declared in code, use [RelayConfig].Jobs.
//
// In a transaction, even a call that changes nothing locks the schedule, and so delays its runs
// until the commit. If a transaction makes several calls, sort them by key to avoid deadlocks. If
// it also calls [Timers.RunNow], make the calls in the same order in all transactions.
//
// An invalid schedule is not stored. The error then wraps [ErrInvalidSchedule], or one of the
// errors of [Timers.Schedule].
func (t *Timers) Repeat(ctx context.Context, db DB, r Recurring) (changed bool, err error) {
	record, err := t.checkRecurring(r)
	if err != nil {
		return false, err
	}
	if err := t.checkZones(ctx, db, []storage.Recurring{record}); err != nil {
		return false, err
	}
	return t.store.PutSchedule(ctx, db, record)
}

func (t *Timers) checkRecurring(r Recurring) (storage.Recurring, error) {
	if r.Zone == "" {
		r.Zone = cron.ZoneIn(r.Cron)
	}
	r.Zone = cmp.Or(r.Zone, "UTC")
	if err := checkScheduleName(r.Destination, r.Key); err != nil {
		return storage.Recurring{}, err
	}
	headers, err := t.checkTimer(Timer{Destination: r.Destination, ContentType: r.ContentType, Headers: r.Headers, Body: r.Body})
	if err != nil {
		return storage.Recurring{}, err
	}
	if r.SkipLate != 0 && (r.SkipLate < time.Second || r.SkipLate > century) {
		return storage.Recurring{}, fmt.Errorf("%w: SkipLate %v: must be 0, or from a second to a hundred years", ErrInvalidSchedule, r.SkipLate)
	}
	times, err := parseSchedule(r.Cron, r.Zone)
	return storage.Recurring{
		Destination:    r.Destination,
		Key:            r.Key,
		Cron:           r.Cron,
		Zone:           r.Zone,
		Times:          times,
		SkipLateMicros: r.SkipLate.Microseconds(),
		ContentType:    r.ContentType,
		Headers:        headers,
		Body:           r.Body,
	}, err
}

// upsertSchedulesSQL is a CTE that stores the schedules of the CTE "given", and returns the
// changed schedules. A schedule keeps its next run if Cron and Zone are unchanged, or if that run
// is already due.
//
// The caller supplies two runs of each schedule, "next" and "following". The time "next" can pass
// while the statement waits for a row lock, and a relay may then have sent the old schedule's run
// for that time. To avoid a duplicate, the statement stores "following" in that case. "following"
// is read from a JSON object, because searching "given" for each row would take quadratic time.
const upsertSchedulesSQL = `stored AS (
    INSERT INTO ladder.recurring AS r (destination, key, cron, zone, skip_late, content_type, headers, body, next, span_for)
    SELECT destination, key, cron, zone, skip_micros * interval '1 microsecond', content_type, headers::jsonb, decode(coalesce(body, ''), 'base64'), next, next
    FROM given ORDER BY destination COLLATE "C", key COLLATE "C"
    ON CONFLICT (destination, key) DO UPDATE SET
        (next, span_for, span_from) = (SELECT moved, moved, ` + spanStartSQL + ` FROM (SELECT CASE
            WHEN (r.cron, r.zone) = (excluded.cron, excluded.zone) OR r.next <= clock_timestamp() THEN r.next
            WHEN excluded.next > clock_timestamp() THEN excluded.next
            ELSE ((SELECT jsonb_object_agg(zone || ' ' || cron, following) FROM given) ->> (excluded.zone || ' ' || excluded.cron))::timestamptz
        END) AS once (moved)),
        cron = excluded.cron, zone = excluded.zone, skip_late = excluded.skip_late,
        content_type = excluded.content_type, headers = excluded.headers, body = excluded.body
    WHERE (r.cron, r.zone, r.skip_late, r.content_type, r.headers, r.body)
        <> (excluded.cron, excluded.zone, excluded.skip_late, excluded.content_type, excluded.headers, excluded.body)
    RETURNING destination, key
)`

// inputSchedulesSQL turns the JSON array of schedules in $1 into rows.
const inputSchedulesSQL = `json_to_recordset($1::text::json) AS j (
    destination text, key text, cron text, zone text, skip_micros bigint, content_type text, headers text, body text, next timestamptz, following text
)`

// prepareSchedules returns the JSON for inputSchedulesSQL, which includes the next two runs of each
// schedule by the database's clock.
func (p postgres) prepareSchedules(ctx context.Context, db DB, schedules []storage.Recurring) (given string, err error) {
	var now time.Time
	if err := p.queryRow(ctx, db, `SELECT clock_timestamp()`).Scan(&now); err != nil {
		return "", err
	}
	type timed struct {
		storage.Recurring
		Next      time.Time `json:"next"`
		Following time.Time `json:"following"`
	}
	all := make([]timed, len(schedules))
	for i, s := range schedules {
		next := s.Times.Next(now)
		all[i] = timed{s, next.UTC(), s.Times.Next(next).UTC()}
	}
	return toJSON(all)
}

func (p postgres) PutSchedule(ctx context.Context, db DB, r storage.Recurring) (changed bool, err error) {
	return p.putSchedules(ctx, db, []storage.Recurring{r})
}

func (p postgres) putSchedules(ctx context.Context, db DB, schedules []storage.Recurring) (anyChanged bool, err error) {
	given, err := p.prepareSchedules(ctx, db, schedules)
	if err != nil {
		return false, err
	}
	err = p.queryRow(ctx, db, `WITH given AS (SELECT j.* FROM `+inputSchedulesSQL+`), `+upsertSchedulesSQL+` SELECT EXISTS (SELECT FROM stored)`, given).Scan(&anyChanged)
	return anyChanged, err
}

func parseSchedule(expression, zone string) (cron.Schedule, error) {
	times, err := cron.Parse(expression, zone)
	if err != nil {
		return times, fmt.Errorf("%w: %w", ErrInvalidSchedule, err)
	}
	return times, nil
}

func checkScheduleName(destination, key string) error {
	if key == "" || len(key) > maxScheduleKeyBytes || !isText(key) {
		return fmt.Errorf("%w: %.300q: the key of a schedule must have 1 to %d bytes of %s", ErrInvalidKey, key, maxScheduleKeyBytes, textRule)
	}
	return checkDestination(destination)
}

// isDeletableRunSQL returns the condition that the outbox row "o" is a run of the given schedule,
// and that no relay is sending the run. Both arguments are SQL expressions.
func isDeletableRunSQL(destination, key string) string {
	return fmt.Sprintf(`o.destination = %[1]s AND o.key > %[2]s || '@' AND o.key < %[2]s || 'A'
    AND length(o.key) = length(%[2]s || '@2000-01-01T00:00:00Z') AND o.headers -> '%[3]s' IS NOT NULL AND %[4]s`, destination, key, headerSpanFrom, isDeletableSQL)
}

var endRepeatSQL = `
WITH gone AS (DELETE FROM ladder.recurring WHERE destination = $1::text AND key = $2::text RETURNING true),
dropped AS (DELETE FROM ladder.outbox AS o WHERE ` + isDeletableRunSQL("$1::text", "$2::text") + `)
SELECT EXISTS (SELECT FROM gone)`

const pauseSQL = `
WITH found AS (UPDATE ladder.recurring SET paused = $3::bool WHERE destination = $1::text AND key = $2::text RETURNING true)
SELECT EXISTS (SELECT FROM found)`

// EndRepeat deletes a schedule, and reports whether it existed. EndRepeat also deletes the runs
// that relays have given up sending. If db is a transaction, the deletion takes effect on commit.
// Runs that are already on their way still arrive.
//
// A relay that has the schedule in [RelayConfig].Jobs stores it again. Pause such a job instead.
func (t *Timers) EndRepeat(ctx context.Context, db DB, destination, key string) (ended bool, err error) {
	if err := checkScheduleName(destination, key); err != nil {
		return false, err
	}
	return t.store.DeleteSchedule(ctx, db, destination, key)
}

func (p postgres) DeleteSchedule(ctx context.Context, db DB, destination, key string) (ended bool, err error) {
	err = p.queryRow(ctx, db, endRepeatSQL, destination, key).Scan(&ended)
	return ended, err
}

// PauseRepeat stops a schedule until [Timers.ResumeRepeat], and reports whether the schedule
// exists. A pause is meant as an operator's temporary measure, so relays report a paused schedule
// to the [StoppedObserver] once the schedule has missed a run.
func (t *Timers) PauseRepeat(ctx context.Context, db DB, destination, key string) (found bool, err error) {
	return t.setPaused(ctx, db, destination, key, true)
}

// ResumeRepeat ends the pause of a schedule, and reports whether the schedule exists. As after an
// outage, a single run is sent at once in place of all missed runs, unless SkipLate drops them.
func (t *Timers) ResumeRepeat(ctx context.Context, db DB, destination, key string) (found bool, err error) {
	return t.setPaused(ctx, db, destination, key, false)
}

func (t *Timers) setPaused(ctx context.Context, db DB, destination, key string, paused bool) (found bool, err error) {
	if err := checkScheduleName(destination, key); err != nil {
		return false, err
	}
	return t.store.SetPaused(ctx, db, destination, key, paused)
}

func (p postgres) SetPaused(ctx context.Context, db DB, destination, key string, paused bool) (found bool, err error) {
	err = p.queryRow(ctx, db, pauseSQL, destination, key, paused).Scan(&found)
	return found, err
}

const (
	readCronSQL = `SELECT cron, zone, clock_timestamp() FROM ladder.recurring WHERE destination = $1::text AND key = $2::text`
	runNowSQL   = `
WITH found AS (SELECT content_type, headers, body FROM ladder.recurring WHERE destination = $1::text AND key = $2::text),
added AS (
    INSERT INTO ladder.timers (destination, key, due, message_id, content_type, headers, body)
    SELECT $1::text, $3::text, clock_timestamp(), gen_random_uuid(), content_type, headers || $4::text::jsonb, body FROM found
    ON CONFLICT DO NOTHING
)
SELECT EXISTS (SELECT FROM found)`
)

// RunNow adds an immediate run, even to a paused schedule, and reports whether the schedule exists.
// The regular runs stay as they are. The [Span] of the added run is empty, so that no period is
// covered twice. Two calls within the same second may result in only one run.
//
// In a transaction, RunNow holds a lock of its own until the commit. So two transactions can
// deadlock if both run and change a schedule, or run several schedules, but in opposite orders.
// Make such calls in the same order in all transactions.
func (t *Timers) RunNow(ctx context.Context, db DB, destination, key string) (found bool, err error) {
	if err := checkScheduleName(destination, key); err != nil {
		return false, err
	}
	return t.store.AddRun(ctx, db, destination, key)
}

func (p postgres) AddRun(ctx context.Context, db DB, destination, key string) (found bool, err error) {
	var expression, zone string
	var now time.Time
	if err := p.queryRow(ctx, db, readCronSQL, destination, key).Scan(&expression, &zone, &now); err != nil {
		return false, ignoreNoRows(err)
	}
	times, err := parseSchedule(expression, zone)
	if err != nil {
		return false, err
	}
	added := manualRun(times, now)
	err = p.queryRow(ctx, db, runNowSQL, destination, key, added.key(key), added.headersJSON(key)).Scan(&found)
	return found, err
}

// A ScheduleName identifies a schedule.
type ScheduleName struct {
	Destination string `json:"destination"`
	Key         string `json:"key"`
}

// Synced is the result of [Timers.SyncSchedules]. Both lists are sorted by destination and key.
type Synced struct {
	// Changed has the schedules that were added or changed.
	Changed []ScheduleName `json:"changed"`
	// Ended has the schedules that were deleted because the call did not list them.
	Ended []ScheduleName `json:"ended"`
}

// SyncSchedules makes the stored schedules match a list, such as one that a tenant has edited. It
// stores each listed schedule, as [Timers.Repeat] does. In all destinations, it deletes the other
// schedules whose keys begin with prefix, as [Timers.EndRepeat] does. So an empty list deletes all
// schedules with the prefix. The changes are atomic.
//
// The prefix must end in a separator, as for [Timers.CancelAll], and each key must begin with the
// prefix. A key must not occur twice with the same destination. The errors for these rules wrap
// [ErrInvalidKey]. If a schedule is invalid, nothing is stored, and the error names the schedule's
// key. The limits are those of [Timers.ScheduleMany]: [MaxBatch] schedules and 64 MiB.
//
// Calls with the same prefix wait for each other, and cannot deadlock. If two calls overlap, the
// second may miss schedules that the first has added. Those schedules then stay until the next call.
//
// The last call wins, even if it comes from an outdated replica. So put a list that is written in
// your code into [RelayConfig].Jobs instead. If you move the prefix and the list there and delete
// the call, the relay takes over the stored schedules unchanged.
func (t *Timers) SyncSchedules(ctx context.Context, db DB, prefix string, schedules []Recurring) (Synced, error) {
	records, err := t.checkSync(prefix, schedules)
	if errors.Is(err, errNoSeparator) && len(schedules) == 0 {
		return Synced{}, t.storedSchedulesError(ctx, db, prefix)
	}
	if err != nil {
		return Synced{}, err
	}
	if err := t.checkZones(ctx, db, records); err != nil {
		return Synced{}, err
	}
	return t.store.ReplaceSchedules(ctx, db, prefix, records)
}

// checkSync validates a list of schedules and their prefix, without the database.
func (t *Timers) checkSync(prefix string, schedules []Recurring) ([]storage.Recurring, error) {
	if err := checkSchedulePrefix(prefix, schedules); err != nil {
		return nil, err
	}
	if len(schedules) > MaxBatch {
		return nil, fmt.Errorf("%w: %d schedules in one call, MaxBatch is %d", ladder.ErrMessageTooLarge, len(schedules), MaxBatch)
	}
	records := make([]storage.Recurring, len(schedules))
	indexes := make(map[ScheduleName]int, len(schedules))
	var size int
	for i, s := range schedules {
		r, err := t.checkRecurring(s)
		name := ScheduleName{s.Destination, s.Key}
		first, twice := indexes[name]
		size += len(r.Destination) + len(r.Key) + len(r.ContentType) + len(r.Headers) + len(r.Body)
		switch {
		case err != nil:
		case !strings.HasPrefix(s.Key, prefix):
			err = fmt.Errorf("%w: must begin with the prefix %q", ErrInvalidKey, prefix)
		case twice:
			err = fmt.Errorf("%w: schedule %d has it too", ErrInvalidKey, first)
		case size > maxBatchBytes:
			err = fmt.Errorf("%w: the schedules so far have %d bytes, the limit for one call is %d", ladder.ErrMessageTooLarge, size, maxBatchBytes)
		}
		if err != nil {
			return nil, fmt.Errorf("%w (schedule %d, key %.300q)", err, i, s.Key)
		}
		records[i] = r
		indexes[name] = i
	}
	return records, nil
}

// prefixLockSQL returns the two keys of the advisory lock on a prefix of schedules.
func prefixLockSQL(argument string) string {
	return `'ladder.recurring'::regclass::oid::int, hashtext(` + argument + `::text)`
}

// schedulesWithPrefixSQL selects the names of the schedules with the prefix $2. If scheduleKeyIndex
// is missing, "destinations" jumps through the primary key index instead, so that the work grows
// only with the number of destinations. OFFSET 0 keeps PostgreSQL from joining the whole table.
var schedulesWithPrefixSQL = `
    WITH RECURSIVE destinations (name) AS (
        SELECT min(destination) FROM ladder.recurring WHERE ` + scheduleKeyIndex.regclassSQL() + ` IS NULL
        UNION ALL
        SELECT (SELECT min(destination) FROM ladder.recurring WHERE destination > name) FROM destinations WHERE name IS NOT NULL
    )
    SELECT destination, key FROM destinations,
        LATERAL (SELECT destination, key FROM ladder.recurring WHERE destination = name AND ` + keyHasPrefixSQL + ` OFFSET 0) AS selected
    UNION ALL
    SELECT destination, key FROM ladder.recurring WHERE ` + scheduleKeyIndex.regclassSQL() + ` IS NOT NULL AND ` + keyHasPrefixSQL

// endOthersSQL has the CTEs that end the schedules of the CTE "others". "gone" returns their names.
var endOthersSQL = `gone AS (
    DELETE FROM ladder.recurring AS r USING others WHERE r.destination = others.destination AND r.key = others.key RETURNING r.destination, r.key
), dropped AS (
    DELETE FROM ladder.outbox AS o USING gone WHERE ` + isDeletableRunSQL("gone.destination", "gone.key") + `
)`

// syncSQL is the statement of SyncSchedules. It takes the schedules as $1 and the prefix as $2.
//
// "turn" takes an advisory lock on the prefix before any row is locked. Locking rows in key order
// would not prevent deadlocks, because one call inserts the rows that another deletes.
var syncSQL = `
WITH turn AS MATERIALIZED (
    SELECT pg_advisory_xact_lock(` + prefixLockSQL("$2") + `)
), given AS MATERIALIZED (
    SELECT j.* FROM ` + inputSchedulesSQL + ` WHERE EXISTS (SELECT FROM turn)
), ` + upsertSchedulesSQL + `, others AS (
    SELECT destination, key FROM (` + schedulesWithPrefixSQL + `) AS selected WHERE EXISTS (SELECT FROM turn)
    EXCEPT SELECT destination, key FROM given
), ` + endOthersSQL + `
SELECT json_build_object(
    'changed', (SELECT json_agg(stored ORDER BY destination, key) FROM stored),
    'ended', (SELECT json_agg(gone ORDER BY destination, key) FROM gone))::text`

func (p postgres) ReplaceSchedules(ctx context.Context, db DB, prefix string, schedules []storage.Recurring) (synced Synced, err error) {
	given, err := p.prepareSchedules(ctx, db, schedules)
	if err != nil {
		return synced, err
	}
	return scanJSON[Synced](p.queryRow(ctx, db, withSizeComment(syncSQL, len(schedules)), given, prefix))
}
