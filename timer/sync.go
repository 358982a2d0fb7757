package timer

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/timer/internal/storage"
)

// A ScheduleName identifies a schedule.
type ScheduleName struct {
	Destination string `json:"destination"`
	Key         string `json:"key"`
}

// Synced is the result of [Timers.SyncSchedules]. Both lists are sorted by destination and key.
type Synced struct {
	// Changed has the schedules that were added or changed.
	Changed []ScheduleName `json:"changed"`
	// Ended has the schedules that were ended.
	Ended []ScheduleName `json:"ended"`
}

// SyncSchedules keeps the schedules that a program declares in step with its code. It stores each
// one like [Timers.Repeat]. Like [Timers.EndRepeat], it ends all others whose keys begin with
// prefix, in all destinations. An empty list ends all with the prefix. One statement makes all
// changes or none.
//
// The prefix is literal text, so end it with a separator: "job" also selects "jobless". It must not
// be empty, and each key must begin with it. A key must not occur twice with the same destination.
// The errors for these rules wrap [ErrInvalidKey]. If a schedule is invalid, nothing is sent to the
// database, and the error names its index and key. The limits are those of [Timers.ScheduleMany]:
// [MaxBatch] schedules and 64 MiB.
//
// Each replica can call it at each start. Calls with the same prefix wait for each other, and cannot
// deadlock. The last call wins, also if an old replica makes it. If two calls overlap, schedules
// that only the first one has added can stay until the next call.
func (t *Timers) SyncSchedules(ctx context.Context, db DB, prefix string, schedules []Recurring) (Synced, error) {
	records, err := t.checkSync(prefix, schedules)
	if err != nil {
		return Synced{}, err
	}
	return t.store.ReplaceSchedules(ctx, db, prefix, records)
}

// checkSync validates the arguments of SyncSchedules, and returns the records of the schedules.
func (t *Timers) checkSync(prefix string, schedules []Recurring) ([]storage.Recurring, error) {
	if prefix == "" || len(prefix) > maxScheduleKeyBytes || !isText(prefix) {
		return nil, fmt.Errorf("%w: %.300q: the prefix must have 1 to %d bytes of %s", ErrInvalidKey, prefix, maxScheduleKeyBytes, textRule)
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
		records[i], indexes[name] = r, i
	}
	return records, nil
}

// syncFormat is the statement of SyncSchedules. It takes the schedules as $1 and the prefix as $2.
// %s is upsertSchedulesFormat. Among its CTEs:
//
//   - "turn" takes an advisory lock on the prefix before any row is locked. Locking rows in key
//     order would not prevent deadlocks, because one call inserts the rows that another deletes.
//   - "destinations" jumps through the primary key index, so that the number of other schedules
//     does not matter. OFFSET 0 keeps PostgreSQL from joining the whole table instead.
var syncFormat = `
WITH RECURSIVE turn AS MATERIALIZED (
    SELECT pg_advisory_xact_lock('ladder.recurring'::regclass::oid::int, hashtext($2::text))
), given AS MATERIALIZED (
    SELECT j.* FROM ` + inputSchedulesSQL + ` WHERE EXISTS (SELECT FROM turn)
), %s, destinations (name) AS (
    SELECT min(destination) FROM ladder.recurring WHERE EXISTS (SELECT FROM turn)
    UNION ALL
    SELECT (SELECT min(destination) FROM ladder.recurring WHERE destination > name) FROM destinations WHERE name IS NOT NULL
), others AS (
    SELECT destination, key FROM destinations,
        LATERAL (SELECT destination, key FROM ladder.recurring WHERE ` + hasPrefixInSQL("recurring", "name") + ` OFFSET 0) AS selected
    EXCEPT SELECT destination, key FROM given
), gone AS (
    DELETE FROM ladder.recurring AS r USING others WHERE r.destination = others.destination AND r.key = others.key RETURNING r.destination, r.key
), dropped AS (
    DELETE FROM ladder.outbox AS o USING gone WHERE ` + isDeletableRunSQL("gone.destination", "gone.key") + `
)
SELECT json_build_object(
    'changed', (SELECT json_agg(stored ORDER BY destination, key) FROM stored),
    'ended', (SELECT json_agg(gone ORDER BY destination, key) FROM gone))::text`

func (p postgres) ReplaceSchedules(ctx context.Context, db DB, prefix string, schedules []storage.Recurring) (synced Synced, err error) {
	upsertSQL, given, err := p.prepareSchedules(ctx, db, schedules)
	if err != nil {
		return synced, err
	}
	var answer []byte
	if err := p.queryRow(ctx, db, withSizeComment(fmt.Sprintf(syncFormat, upsertSQL), len(schedules)), given, prefix).Scan(&answer); err != nil {
		return synced, err
	}
	err = json.Unmarshal(answer, &synced)
	return synced, err
}
