package timer

import (
	"context"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rabbitladder/ladder/timer/internal/storage"
)

// This file takes timers from one database to another, for the command. Each message keeps its id,
// by which consumers recognize a duplicate, and which has the place of an outbox message in its
// transaction (see order.go).

// exportFormat selects whole timers. Its arguments are the conditions for the two tables. It is one
// statement, because pages would not show one instant, and each would read the whole outbox.
// An unsendable timer comes last of its key, or the import of a later part of the file would
// replace it.
var exportFormat = `
SELECT destination, key, message_id::text, ` + unixMicrosSQL("due") + `, coalesce(` + deadlineTextSQL + `, ''),
    content_type, ` + textHeadersSQL + `, body, attempts, coalesce(error, ''), unsendable
FROM (
    SELECT ` + timerColumnsSQL + `, 0 AS attempts, NULL::text AS error, false AS unsendable FROM ladder.timers WHERE %s
    UNION ALL
    SELECT ` + timerColumnsSQL + `, attempts, error, ` + isUnsendableSQL + ` FROM ladder.outbox WHERE %s
) AS exported ORDER BY destination, key, unsendable`

// Export calls write for each selected timer, as its row arrives. It stops at the first error.
func (internals) Export(ctx context.Context, t *Timers, conn *pgx.Conn, filter Filter, write func(DueEntry) error) error {
	if err := filter.check(); err != nil {
		return err
	}
	var args queryArgs
	timers, outbox := filter.conditions(&args)
	rows, err := conn.Query(ctx, t.inSchema(fmt.Sprintf(exportFormat, timers, outbox)), args...)
	if err != nil {
		return err
	}
	defer rows.Close()
	for rows.Next() {
		var e DueEntry
		var dueMicros int64
		var deadline storedDeadline
		err := rows.Scan(
			&e.Destination, &e.Key, &e.MessageID, &dueMicros, &deadline.Text,
			&e.ContentType, &e.Headers, &e.Body,
			&e.Attempts, &e.Error, &e.Unsendable,
		)
		if err != nil {
			return err
		}
		e.Due = time.UnixMicro(dueMicros).UTC()
		e.Deadline = deadline.parse()
		if err := write(e); err != nil {
			return err
		}
	}
	return rows.Err()
}

// storedMessagesSQL selects those ids of the records in $1 whose messages are stored. A record has
// the timer's own key, but its message may wait under storage.OlderKey.
var storedMessagesSQL = `
SELECT coalesce(json_object_agg(given_id, true), '{}')::text
FROM json_to_recordset($1::text::json) AS given (destination text, key text, given_id uuid),
    LATERAL (VALUES (key), (` + olderKeySQL("key", "given_id") + `)) AS either (k)
WHERE (SELECT message_id FROM ladder.timers WHERE destination = given.destination AND key = k) = given_id
    OR (SELECT true FROM ladder.outbox WHERE destination = given.destination AND key = k AND message_id = given_id)`

// importClaimedSQL stores the claimedRecords in $1. Relays may send them at once, unless they are
// unsendable. The messages of a group need the same retry_at, so that becomes their due time.
const importClaimedSQL = `
WITH stored AS (
    INSERT INTO ladder.outbox (` + timerColumnsSQL + `, retry_at, attempts, error)
    SELECT destination, key, at, given_id, content_type, headers::jsonb, decode(coalesce(body, ''), 'base64'),
        CASE WHEN unsendable THEN '-infinity' ELSE least(at, now()) END, attempts, nullif(error, '')
    FROM json_to_recordset($1::text::json) AS given (
        destination text, key text, at timestamptz, given_id uuid, content_type text, headers text, body text,
        attempts int, error text, unsendable boolean
    ) ON CONFLICT DO NOTHING RETURNING true
) SELECT count(*) FROM stored`

// A claimedRecord is a row for the outbox table.
type claimedRecord struct {
	storage.Record
	Attempts   int    `json:"attempts"`
	Error      string `json:"error"`
	Unsendable bool   `json:"unsendable"`
}

// Import stores timers from Export, which must have different ids. db must be a transaction. The
// results have only Due, Replaced and Kept.
//
// A timer whose message is already stored counts as kept. A timer that a relay had claimed returns
// to the outbox table: it may have arrived, so it must neither be replaced nor look cancellable.
// The others are stored as by ScheduleMany.
func (internals) Import(ctx context.Context, t *Timers, db DB, entries []DueEntry, ifAbsent bool) ([]Scheduled, error) {
	if len(entries) == 0 {
		return nil, nil
	}
	p := postgres{t}
	isStored, err := p.storedMessages(ctx, db, entries)
	if err != nil {
		return nil, err
	}
	results := make([]Scheduled, len(entries))
	var waiting []storage.Record
	var waitingIndexes []int
	var claimed []claimedRecord
	for i, e := range entries {
		results[i] = Scheduled{Due: e.Due, Kept: isStored[e.MessageID]}
		r, err := t.importedRecord(e)
		wasClaimed := e.Attempts > 0 || e.Error != "" || e.Unsendable
		switch {
		case err != nil:
			return nil, err
		case results[i].Kept:
		case wasClaimed:
			claimed = append(claimed, claimedRecord{Record: r, Attempts: e.Attempts, Error: e.Error, Unsendable: e.Unsendable})
		default:
			r.IfAbsent = ifAbsent
			waiting = append(waiting, r)
			waitingIndexes = append(waitingIndexes, i)
		}
	}
	// The waiting timers come first, because they would replace unsendable ones with their keys.
	if len(waiting) > 0 {
		stored, err := p.PutMany(ctx, db, waiting)
		if err != nil {
			return nil, err
		}
		for i, result := range stored {
			results[waitingIndexes[i]] = result
		}
	}
	encoded, err := toJSON(claimed)
	if err != nil {
		return nil, err
	}
	return results, p.queryRow(ctx, db, importClaimedSQL, encoded).Scan(new(int))
}

// storedMessages returns the set of the entries' ids whose messages are stored.
func (p postgres) storedMessages(ctx context.Context, db DB, entries []DueEntry) (map[string]bool, error) {
	names := make([]storage.Record, len(entries))
	for i, e := range entries {
		names[i] = storage.Record{Destination: e.Destination, Key: ownKey(e), MessageID: e.MessageID}
	}
	encoded, err := toJSON(names)
	if err != nil {
		return nil, err
	}
	return scanJSON[map[string]bool](p.queryRow(ctx, db, storedMessagesSQL, encoded))
}

// ownKey returns the key that a timer was scheduled with.
func ownKey(e DueEntry) string {
	return strings.TrimSuffix(e.Key, storage.OlderKey("", e.MessageID))
}

// importedRecord validates an exported timer.
func (t *Timers) importedRecord(e DueEntry) (storage.Record, error) {
	timer := Timer{
		Destination: e.Destination,
		Key:         ownKey(e),
		At:          e.Due,
		Deadline:    e.Deadline,
		ContentType: e.ContentType,
		Headers:     e.Headers,
		Body:        e.Body,
	}
	headers, err := t.withoutLimits().checkTimer(timer)
	r := newRecord(timer, headers)
	r.Key = e.Key
	r.MessageID = e.MessageID
	return r, err
}

// withoutLimits returns Timers that accept any due time and body. The program that has stored an
// exported timer has applied its own limits, which can be above the defaults.
func (t *Timers) withoutLimits() *Timers {
	unlimited := *t
	unlimited.config.Horizon = math.MaxInt64
	unlimited.config.MaxMessageBytes = math.MaxInt
	return &unlimited
}

// CheckImported returns the error that Import would return for an invalid timer.
func (internals) CheckImported(t *Timers, e DueEntry) error {
	_, err := t.importedRecord(e)
	return err
}
