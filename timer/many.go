package timer

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/timer/internal/storage"
)

// MaxBatch is the number of timers that [Timers.ScheduleMany] accepts in one call.
const MaxBatch = 100_000

// maxBatchBytes limits the total size of a batch, because its statement is built in memory.
const maxBatchBytes = 64 << 20

// ScheduleMany is [Timers.Schedule] for many timers, and several times as fast as a loop. One
// statement stores all of them or none. The results are in the order of the timers. It locks timers
// in the order of their keys, so two calls cannot deadlock. Timers without a delay are sent in the
// order of the slice, within the limits that Schedule states.
//
// If a timer is invalid, nothing is sent to the database, and the error names its index and key. A
// key must not occur twice with the same destination; that error wraps [ErrInvalidKey].
//
// A call takes up to [MaxBatch] timers, with up to 64 MiB of destinations, keys, content types,
// headers and bodies. Beyond that, the error wraps [ladder.ErrMessageTooLarge]. To store more
// together, call it repeatedly in a transaction.
func (t *Timers) ScheduleMany(ctx context.Context, db DB, timers []Timer) ([]Scheduled, error) {
	records, err := t.checkMany(timers)
	if err != nil || len(records) == 0 {
		return nil, err
	}
	return t.store.PutMany(ctx, db, records)
}

// checkMany validates timers and returns their records.
func (t *Timers) checkMany(timers []Timer) ([]storage.Record, error) {
	if len(timers) > MaxBatch {
		return nil, fmt.Errorf("%w: %d timers in one call, MaxBatch is %d", ladder.ErrMessageTooLarge, len(timers), MaxBatch)
	}
	records := make([]storage.Record, len(timers))
	indexes := make(map[[2]string]int, len(timers))
	var size int
	for i, timer := range timers {
		headers, err := t.checkTimer(timer)
		if err != nil {
			return nil, fmt.Errorf("%w (timer %d, key %.300q)", err, i, timer.Key)
		}
		name := [2]string{timer.Destination, timer.Key}
		if first, twice := indexes[name]; twice && timer.Key != "" {
			return nil, fmt.Errorf("%w: timer %d has it too (timer %d, key %q)", ErrInvalidKey, first, i, timer.Key)
		}
		indexes[name] = i
		size += len(timer.Destination) + len(timer.Key) + len(timer.ContentType) + len(headers) + len(timer.Body)
		if size > maxBatchBytes {
			return nil, fmt.Errorf("%w: the first %d timers have %d bytes, the limit for one call is %d", ladder.ErrMessageTooLarge, i+1, size, maxBatchBytes)
		}
		records[i] = newRecord(timer, headers)
	}
	return records, nil
}

// scheduleManySQL stores the JSON array of records in $1. Among its CTEs:
//
//   - "grouped" and "placed" number the timers without a delay, so that they are sent in order.
//   - "given" looks up the unsendable timers that IfAbsent must keep.
//   - "stored" upserts the timers. With IfAbsent, it rewrites a waiting timer with its old values.
//     DO NOTHING would neither return these values nor lock the row, so a relay could send the
//     timer before the caller commits.
//   - "locked" and "dropped" delete the unsendable timers that were replaced. The sort in "locked"
//     makes them run after "stored" has finished.
//
// PostgreSQL's planner always estimates 100 records. FULL JOIN prevents it from choosing a nested
// loop, which takes quadratic time.
var scheduleManySQL = `
WITH parsed AS MATERIALIZED (
    SELECT * FROM ROWS FROM (json_to_recordset($1::text::json) AS (
        destination text, key text, at timestamptz, micros bigint, content_type text, headers text, body text, if_absent boolean, undelayed int
    )) WITH ORDINALITY
), grouped AS MATERIALIZED (` + reservePlacesSQL(`count(undelayed) FROM parsed`) + `
), placed AS (
    SELECT *, ` + newIDSQL + ` AS id
    FROM (SELECT *, (SELECT group_due FROM grouped), (SELECT first_place FROM grouped) + undelayed - 1 AS place FROM parsed) AS p
), given AS MATERIALIZED (
    SELECT ordinality, destination COLLATE "C", coalesce(nullif(key, ''), id::text) COLLATE "C" AS key, id, if_absent,
        ` + newDueSQL + ` AS due, content_type, headers, body, kept_id, kept_due
    FROM placed AS p LEFT JOIN LATERAL (
        SELECT message_id, due FROM ladder.outbox WHERE p.if_absent AND destination = p.destination AND key = p.key AND ` + isDeletableSQL + `
        ORDER BY due DESC LIMIT 1
    ) AS kept (kept_id, kept_due) ON true
), stored AS (
    INSERT INTO ladder.timers AS t (destination, key, due, message_id, content_type, headers, body)
    SELECT destination, key, due, id, content_type, headers::jsonb, decode(coalesce(body, ''), 'base64')
    FROM given WHERE kept_id IS NULL ORDER BY destination, key
    ON CONFLICT (destination, key) DO UPDATE SET
        due = ` + ifAbsentSQL + ` t.due ELSE excluded.due END,
        message_id = ` + ifAbsentSQL + ` t.message_id ELSE excluded.message_id END,
        content_type = ` + ifAbsentSQL + ` t.content_type ELSE excluded.content_type END,
        headers = ` + ifAbsentSQL + ` t.headers ELSE excluded.headers END,
        body = ` + ifAbsentSQL + ` t.body ELSE excluded.body END
    RETURNING destination, key, message_id, due, xmax <> 0 AS replaced
), results AS MATERIALIZED (
    SELECT ordinality, destination, key, id, if_absent, replaced, coalesce(kept_id, message_id) AS message_id, coalesce(kept_due, stored.due) AS due
    FROM given FULL JOIN stored USING (destination, key)
), locked AS MATERIALIZED (
    SELECT r.*, o.message_id FROM (
        SELECT ordinality, destination, key FROM results
        WHERE NOT if_absent AND (SELECT min(retry_at) FROM ladder.outbox) <= clock_timestamp() ORDER BY destination, key
    ) AS r, LATERAL (SELECT message_id FROM ladder.outbox WHERE destination = r.destination AND key = r.key AND ` + isDeletableSQL + `
        ORDER BY message_id FOR UPDATE) AS o
), dropped AS (
    DELETE FROM ladder.outbox AS o USING locked AS l
    WHERE o.destination = l.destination AND o.key = l.key AND o.message_id = l.message_id RETURNING ordinality, attempts
)
SELECT json_agg(json_build_object('Key', key, 'MessageID', message_id, 'Due', due, 'Kept', message_id <> id,
    'Replaced', NOT if_absent AND coalesce(attempts <= 1, replaced)) ORDER BY ordinality)::text
FROM results FULL JOIN (SELECT ordinality, max(attempts) AS attempts FROM dropped GROUP BY ordinality) AS d USING (ordinality)`

const ifAbsentSQL = `CASE WHEN excluded.message_id IN (SELECT id FROM given WHERE if_absent) THEN`

func (p postgres) PutMany(ctx context.Context, db DB, records []storage.Record) ([]Scheduled, error) {
	type numbered struct {
		*storage.Record
		Undelayed int `json:"undelayed,omitempty"` // position among the records without a delay, from 1
	}
	given, undelayed := make([]numbered, len(records)), 0
	for i, r := range records {
		given[i].Record = &records[i]
		if r.At == nil && r.DelayMicros == 0 {
			undelayed++
			given[i].Undelayed = undelayed
		}
	}
	all := make([]Scheduled, 0, len(records))
	if err := p.queryJSON(ctx, db, withSizeComment(scheduleManySQL, len(records)), given, &all); err != nil {
		return nil, err
	}
	for i := range all {
		all[i].Due = all[i].Due.Local() //nolint:gosmopolitan // as pgx returns it to Schedule
	}
	return all, nil
}

// withSizeComment appends an SQL comment with the number of digits of n, so that small and large
// batches get separate cached plans. A plan that was cached while the table was tiny would read the
// whole table for each timer of a large import.
func withSizeComment(statement string, n int) string {
	return fmt.Sprintf("%s /* %d digits */", statement, len(strconv.Itoa(n)))
}

// jsonUnescaper replaces \u2028 and \u2029, the only non-ASCII escapes that json.Marshal writes,
// with their characters. A database with the encoding SQL_ASCII rejects such escapes.
var jsonUnescaper = strings.NewReplacer(`\\`, `\\`, `\u2028`, "\u2028", `\u2029`, "\u2029")

// queryJSON runs a statement whose parameter and result are JSON.
func (t *Timers) queryJSON(ctx context.Context, db DB, statement string, parameter, result any) error {
	encoded, err := json.Marshal(parameter)
	if err != nil {
		return err
	}
	var answer []byte
	if err := t.queryRow(ctx, db, statement, jsonUnescaper.Replace(string(encoded))).Scan(&answer); err != nil {
		return err
	}
	return json.Unmarshal(answer, result)
}
