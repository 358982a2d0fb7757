package timer

import (
	"cmp"
	"context"

	"github.com/rabbitladder/ladder/timer/internal/storage"
)

// This file has the statements of Schedule and ScheduleMany.

// scheduleSQL stores one timer. If "stored" has renamed an older message instead of replacing it,
// "added" inserts the timer.
var scheduleSQL = `
WITH grouped AS MATERIALIZED (` + reservePlacesSQL(`$8::bool::int`) + `
), given AS MATERIALIZED (
    SELECT ` + newIDSQL + ` AS id, ` + newDueSQL + ` AS due
    FROM (SELECT $3::timestamptz, $4::bigint) AS timer (at, micros) LEFT JOIN grouped AS g (group_due, place) ON true
), stored AS (
    INSERT INTO ladder.timers AS t (` + timerColumnsSQL + `)
    SELECT $1::text, coalesce(nullif($2::text, ''), id::text), due, id, $5::text, $6::text::jsonb, $7::bytea FROM given
    ` + onConflictSQL("false") + `
    RETURNING message_id, xmax <> 0 AS was_taken
), added AS (
    INSERT INTO ladder.timers (` + timerColumnsSQL + `)
    SELECT $1::text, $2::text, due, id, $5::text, $6::text::jsonb, $7::bytea FROM given, stored WHERE message_id <> id
), dropped AS (
    DELETE FROM ladder.outbox AS o WHERE destination = $1::text AND key = $2::text AND ` + isDeletableSQL + `
    AND NOT ` + isIrreplaceableSQL("o") + ` RETURNING attempts
)
SELECT id::text, due, coalesce((SELECT max(attempts) <= 1 FROM dropped), was_taken AND message_id = id) FROM given, stored`

// Put uses scheduleSQL, which is faster than PutMany's statement but does not support IfAbsent.
func (p postgres) Put(ctx context.Context, db DB, r storage.Record) (Scheduled, error) {
	if r.IfAbsent {
		all, err := p.PutMany(ctx, db, []storage.Record{r})
		if err != nil {
			return Scheduled{}, err
		}
		return all[0], nil
	}
	body := append([]byte{}, r.Body...) // nil would be NULL
	row := p.queryRow(ctx, db, scheduleSQL, r.Destination, r.Key, r.At, r.DelayMicros, r.ContentType, r.Headers, body, r.IsUndelayed)
	var s Scheduled
	err := row.Scan(&s.MessageID, &s.Due, &s.Replaced)
	s.Key = cmp.Or(r.Key, s.MessageID)
	return s, err
}

// scheduleManySQL stores the JSON array of records in $1. Among its CTEs:
//
//   - "grouped" and "placed" number the timers without a delay, so that they are sent in order.
//   - "given" looks up the unsendable timers that IfAbsent must keep.
//   - "stored" upserts the timers. With IfAbsent, a waiting timer is rewritten with its old values.
//     DO NOTHING would neither return these values nor lock the row, so a relay could send the
//     timer before the caller commits.
//   - "added" inserts the timers for which "stored" has renamed an older message instead. With
//     IS TRUE, PostgreSQL looks them up in a hash table.
//   - "locked" and "dropped" delete the unsendable timers that were replaced. The sort in "locked"
//     makes both CTEs wait until "stored" has finished.
//
// PostgreSQL's planner does not know the size of the array. It is made to expect one record, so that
// it does not compile the statement. FULL JOIN prevents it from choosing a nested loop, which takes
// quadratic time. In "dropped", EXISTS skips the table if nothing is locked. ANY rules out a merge
// join, for which the planner would consider reading the whole index.
var scheduleManySQL = `
WITH parsed AS MATERIALIZED (
    SELECT * FROM ROWS FROM (json_to_recordset($1::text::json) AS (
        destination text, key text, at timestamptz, micros bigint, content_type text, headers text, body text, if_absent boolean,
        undelayed int, is_older boolean, given_id uuid
    )) WITH ORDINALITY WHERE ` + expectFewSQL("ordinality") + `
), grouped AS MATERIALIZED (` + reservePlacesSQL(`count(undelayed) FROM parsed`) + `
), placed AS (
    SELECT *, coalesce(given_id, ` + newIDSQL + `) AS id
    FROM (SELECT *, (SELECT group_due FROM grouped), (SELECT first_place FROM grouped) + undelayed - 1 AS place FROM parsed) AS p
), given AS MATERIALIZED (
    SELECT ordinality, destination COLLATE "C", id, if_absent,
        CASE WHEN is_older THEN ` + olderKeySQL("key", "id") + ` ELSE coalesce(nullif(key, ''), id::text) END COLLATE "C" AS key,
        ` + newDueSQL + ` AS due, content_type, headers, body, kept_id, kept_due
    FROM placed AS p LEFT JOIN LATERAL (
        SELECT message_id, due FROM (` + deletableByKeySQL("p") + `) AS o WHERE p.if_absent ORDER BY due DESC LIMIT 1
    ) AS kept (kept_id, kept_due) ON true
), stored AS (
    INSERT INTO ladder.timers AS t (destination, key, due, message_id, content_type, headers, body)
    SELECT destination, key, due, id, content_type, headers::jsonb, decode(coalesce(body, ''), 'base64')
    FROM given WHERE kept_id IS NULL ORDER BY destination, key
    ` + onConflictSQL(`excluded.message_id IN (SELECT id FROM given WHERE if_absent)`) + `
    RETURNING destination, key, message_id, due, xmax <> 0 AS replaced
), results AS MATERIALIZED (
    SELECT ordinality, destination, key, id, if_absent, replaced, kept_id IS NULL AND message_id IS NULL AS is_missing,
        coalesce(kept_id, message_id, id) AS message_id, coalesce(kept_due, stored.due, given.due) AS due
    FROM given FULL JOIN stored USING (destination, key)
), added AS (
    INSERT INTO ladder.timers (` + timerColumnsSQL + `)
    SELECT destination, key, due, id, content_type, headers::jsonb, decode(coalesce(body, ''), 'base64')
    FROM given WHERE (ordinality IN (SELECT ordinality FROM results WHERE is_missing)) IS TRUE
), locked AS MATERIALIZED (
    SELECT r.*, o.message_id FROM (
        SELECT ordinality, destination, key FROM results WHERE NOT if_absent ORDER BY destination, key
    ) AS r, LATERAL (` + deletableByKeySQL("r") + ` FOR UPDATE OF outbox) AS o WHERE ` + expectFewSQL("o.message_id") + `
), dropped AS (
    DELETE FROM ladder.outbox AS o USING locked AS l WHERE EXISTS (SELECT FROM locked)
    AND o.destination = ANY (ARRAY[l.destination]) AND o.key = l.key AND o.message_id = l.message_id
    AND ` + isIrreplaceableSQL("o") + ` IS NOT TRUE RETURNING ordinality, attempts
)
SELECT json_agg(json_build_object('MessageID', message_id, 'Due', ` + jsonTimeSQL("due") + `, 'Kept', message_id <> id,
    'Replaced', NOT if_absent AND coalesce(attempts <= 1, replaced, false)) ORDER BY ordinality) FILTER (WHERE id IS NOT NULL)::text
FROM results FULL JOIN (SELECT ordinality, max(attempts) AS attempts FROM dropped GROUP BY ordinality) AS d USING (ordinality)`

func (p postgres) PutMany(ctx context.Context, db DB, records []storage.Record) ([]Scheduled, error) {
	type numbered struct {
		*storage.Record
		Undelayed int `json:"undelayed,omitempty"` // position among the records without a delay, from 1
	}
	given := make([]numbered, len(records))
	undelayed := 0
	for i, r := range records {
		given[i].Record = &records[i]
		if r.IsUndelayed {
			undelayed++
			given[i].Undelayed = undelayed
		}
	}
	encoded, err := toJSON(given)
	if err != nil {
		return nil, err
	}
	statement := withSizeComment(scheduleManySQL, len(records))
	all, err := scanJSON[[]Scheduled](p.queryRow(ctx, db, statement, encoded))
	if err != nil {
		return nil, err
	}
	for i, r := range records {
		all[i].Key = cmp.Or(r.Key, all[i].MessageID)
		all[i].Due = all[i].Due.Local() //nolint:gosmopolitan // as pgx returns it to Schedule
	}
	creditFirstOfKey(records, all)
	return all, nil
}

// creditFirstOfKey makes the results say that the first timer with a key has replaced the old
// timer, as in a loop. The statement reports that for the last one, which has got the key.
func creditFirstOfKey(records []storage.Record, results []Scheduled) {
	firsts := map[[2]string]int{}
	for i, r := range records {
		name := [2]string{r.Destination, r.Key}
		switch first, seen := firsts[name]; {
		case r.IsOlder && !seen:
			firsts[name] = i
		case seen && !r.IsOlder:
			results[first].Replaced = results[i].Replaced
			results[i].Replaced = false
		}
	}
}
