package timer

import (
	"context"
	"encoding/json"

	"github.com/rabbitladder/ladder/timer/internal/storage"
)

// This file has the statements of Schedule and ScheduleMany.

var scheduleSQL = `
WITH grouped AS MATERIALIZED (` + reservePlacesSQL(`($3::timestamptz IS NULL AND $4::bigint = 0)::int`) + `
), given AS MATERIALIZED (
    SELECT ` + newIDSQL + ` AS id, ` + newDueSQL + ` AS due
    FROM (SELECT $3::timestamptz, $4::bigint) AS timer (at, micros) LEFT JOIN grouped AS g (group_due, place) ON true
), stored AS (
    INSERT INTO ladder.timers (destination, key, due, message_id, content_type, headers, body)
    SELECT $1::text, coalesce(nullif($2::text, ''), id::text), due, id, $5::text, $6::text::jsonb, $7::bytea FROM given
    ON CONFLICT (destination, key) DO UPDATE SET due = excluded.due, message_id = excluded.message_id,
        content_type = excluded.content_type, headers = excluded.headers, body = excluded.body
    RETURNING key, message_id, due, xmax <> 0 AS replaced
), dropped AS (
    DELETE FROM ladder.outbox WHERE destination = $1::text AND key = $2::text AND ` + isDeletableSQL + ` RETURNING attempts
)
SELECT key, message_id::text, due, coalesce((SELECT max(attempts) <= 1 FROM dropped), replaced) FROM stored`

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
	row := p.queryRow(ctx, db, scheduleSQL, r.Destination, r.Key, r.At, r.DelayMicros, r.ContentType, r.Headers, body)
	var s Scheduled
	err := row.Scan(&s.Key, &s.MessageID, &s.Due, &s.Replaced)
	return s, err
}

// scheduleManySQL stores the JSON array of records in $1. Among its CTEs:
//
//   - "grouped" and "placed" number the timers without a delay, so that they are sent in order.
//   - "given" looks up the unsendable timers that IfAbsent must keep.
//   - "stored" upserts the timers. With IfAbsent, a waiting timer is rewritten with its old values.
//     DO NOTHING would neither return these values nor lock the row, so a relay could send the
//     timer before the caller commits.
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
        destination text, key text, at timestamptz, micros bigint, content_type text, headers text, body text, if_absent boolean, undelayed int
    )) WITH ORDINALITY WHERE ` + expectFewSQL("ordinality") + `
), grouped AS MATERIALIZED (` + reservePlacesSQL(`count(undelayed) FROM parsed`) + `
), placed AS (
    SELECT *, ` + newIDSQL + ` AS id
    FROM (SELECT *, (SELECT group_due FROM grouped), (SELECT first_place FROM grouped) + undelayed - 1 AS place FROM parsed) AS p
), given AS MATERIALIZED (
    SELECT ordinality, destination COLLATE "C", coalesce(nullif(key, ''), id::text) COLLATE "C" AS key, id, if_absent,
        ` + newDueSQL + ` AS due, content_type, headers, body, kept_id, kept_due
    FROM placed AS p LEFT JOIN LATERAL (
        SELECT message_id, due FROM (` + deletableByKeySQL("p") + `) AS o WHERE p.if_absent ORDER BY due DESC LIMIT 1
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
        SELECT ordinality, destination, key FROM results WHERE NOT if_absent ORDER BY destination, key
    ) AS r, LATERAL (` + deletableByKeySQL("r") + ` FOR UPDATE OF outbox) AS o WHERE ` + expectFewSQL("o.message_id") + `
), dropped AS (
    DELETE FROM ladder.outbox AS o USING locked AS l WHERE EXISTS (SELECT FROM locked)
    AND o.destination = ANY (ARRAY[l.destination]) AND o.key = l.key AND o.message_id = l.message_id RETURNING ordinality, attempts
)
SELECT json_agg(json_build_object('Key', key, 'MessageID', message_id, 'Due', ` + jsonTimeSQL("due") + `, 'Kept', message_id <> id,
    'Replaced', NOT if_absent AND coalesce(attempts <= 1, replaced)) ORDER BY ordinality)::text
FROM results FULL JOIN (SELECT ordinality, max(attempts) AS attempts FROM dropped GROUP BY ordinality) AS d USING (ordinality)`

const ifAbsentSQL = `CASE WHEN excluded.message_id IN (SELECT id FROM given WHERE if_absent) THEN`

func (p postgres) PutMany(ctx context.Context, db DB, records []storage.Record) ([]Scheduled, error) {
	type numbered struct {
		*storage.Record
		Undelayed int `json:"undelayed,omitempty"` // position among the records without a delay, from 1
	}
	given := make([]numbered, len(records))
	undelayed := 0
	for i, r := range records {
		given[i].Record = &records[i]
		if r.At == nil && r.DelayMicros == 0 {
			undelayed++
			given[i].Undelayed = undelayed
		}
	}
	encoded, err := json.Marshal(given)
	if err != nil {
		return nil, err
	}
	statement := withSizeComment(scheduleManySQL, len(records))
	all, err := scanJSON[[]Scheduled](p.queryRow(ctx, db, statement, jsonUnescaper.Replace(string(encoded))))
	if err != nil {
		return nil, err
	}
	for i := range all {
		all[i].Due = all[i].Due.Local() //nolint:gosmopolitan // as pgx returns it to Schedule
	}
	return all, nil
}
