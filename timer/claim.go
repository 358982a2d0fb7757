package timer

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

// Statements that claim timers, which means moving them to the outbox table for this relay to send.
// A claim commits before its messages are published, so that they cannot be cancelled while they
// are being sent. The statements use ANY (ARRAY (...)) because with IN (SELECT ... LIMIT),
// PostgreSQL can lock more rows than the limit.
//
// While any old transaction is open, PostgreSQL keeps the index entries of deleted rows, which slow
// scans down. claimRecentSQL runs often, so it avoids most of these entries by reading only the
// timers that fell due in the last ten seconds.
var (
	claimRecentSQL = deleteTimersSQL + lockDueTimersSQL("ladder.timers", "due", `due <= now() AND due > now() - interval '10 s'`) + moveToOutboxSQL
	claimOldSQL    = deleteTimersSQL + lockDueTimersSQL("ladder.timers", "due", `due <= now() - interval '10 s'`) + moveToOutboxSQL

	// claimRetriesSQL claims messages that have failed or were given back, and those of relays that died.
	claimRetriesSQL = `
UPDATE ladder.outbox SET retry_at = ` + leaseSQL + `, attempts = attempts + 1 WHERE ctid = ANY (ARRAY (` +
		lockDueTimersSQL("ladder.outbox", "retry_at", `retry_at > '-infinity' AND retry_at <= now()`) + `))` + returningMessageSQL
)

const (
	deleteTimersSQL = `
WITH gone AS (DELETE FROM ladder.timers WHERE ctid = ANY (ARRAY (`
	moveToOutboxSQL = `)) RETURNING ` + timerColumnsSQL + `)
INSERT INTO ladder.outbox (` + timerColumnsSQL + `, retry_at) SELECT ` + timerColumnsSQL + `, ` + leaseSQL + ` FROM gone` + returningMessageSQL
	timerColumnsSQL = `destination, key, due, message_id, content_type, headers, body`

	returningMessageSQL = `
RETURNING ` + messageColumnsSQL
	messageColumnsSQL = `destination, key, message_id::text, content_type, headers, body,
    (extract(epoch FROM due) * 1e6)::bigint, (extract(epoch FROM clock_timestamp() - due) * 1e6)::bigint`
)

// A claimFunc reserves up to batchSize due timers or schedules for this relay. It returns their
// messages, and the number of reserved rows. There can be fewer messages than rows, because
// Recurring.SkipLate drops late messages. A claimFunc may skip the rows of congested destinations.
// It calls gotRow for each message, which restarts the timeout of ctx.
type claimFunc func(ctx context.Context, d *dispatcher, gotRow func()) (batch []claimedTimer, rows int, err error)

// A claimedTimer is a timer in the outbox table that this relay has reserved for sending.
type claimedTimer struct {
	ladder.Message
	key        string
	dueMicros  int64 // Unix time, by the database's clock
	headersErr error // set if the stored headers are invalid because someone has edited the row
}

// publishDue claims and sends timers until a claim returns less than a full batch. The results are
// the number of claimed rows and the duration of the last claim. During an outage of the broker,
// publishDue claims nothing, because a claimed timer can no longer be cancelled.
func (d *dispatcher) publishDue(ctx context.Context) (claimed int, took time.Duration, err error) {
	for {
		if err := d.budget.wait(ctx); err != nil {
			return claimed, took, err
		}
		if err := d.slots.Acquire(ctx, batchSize); err != nil {
			return claimed, took, err
		}
		if err := d.publisher.Ping(ctx); err != nil {
			d.slots.Release(batchSize)
			return claimed, took, err
		}
		begun := time.Now()
		// A cancelled claim can leave timers unsent until their leases end, so it may outlast ctx.
		claiming, cancel := context.WithCancel(d.writing)
		silence := time.AfterFunc(databaseTimeout, cancel)
		batch, rows, err := d.claim(claiming, d, func() { silence.Reset(databaseTimeout) }) //nolint:contextcheck // see above
		cancel()
		if !silence.Stop() && err != nil {
			err = fmt.Errorf("no answer from the database for %v: %w", databaseTimeout, err)
		}
		took = time.Since(begun)
		d.slots.Release(int64(batchSize - len(batch)))
		d.startSending(batch) //nolint:contextcheck // sending outlasts ctx too
		claimed += rows
		if err != nil || rows < batchSize {
			return claimed, took, err
		}
	}
}

func (r *Relay) newClaimFunc(statement string) claimFunc {
	statement, renew := r.timers.inSchema(statement), r.timers.inSchema(renewSlowClaimSQL)
	return func(ctx context.Context, _ *dispatcher, gotRow func()) (batch []claimedTimer, rows int, err error) {
		err = r.pool.withIndexScans(ctx, func(b *pgx.Batch) {
			b.Queue(statement).Query(func(rows pgx.Rows) (err error) {
				batch, err = collectClaimed(rows, gotRow)
				return err
			})
			b.Queue(renew)
		})
		if err != nil {
			return nil, 0, err // the commit can fail after the rows have come
		}
		return batch, len(batch), nil
	}
}

// collectClaimed reads rows that have the columns of messageColumnsSQL.
func collectClaimed(rows pgx.Rows, gotRow func()) ([]claimedTimer, error) {
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) (claimedTimer, error) {
		gotRow()
		var (
			destination, key, id, contentType string
			object, body                      []byte
			due, late                         int64
		)
		err := row.Scan(&destination, &key, &id, &contentType, &object, &body, &due, &late)
		var headers map[string]string
		var invalid error
		if err := json.Unmarshal(object, &headers); err != nil {
			invalid = &ladder.PublishError{Err: fmt.Errorf("%w: the headers must be a JSON object of strings: %w", ladder.ErrInvalidMessage, err)}
		}
		table := make(amqp.Table, len(headers))
		for name, value := range headers {
			table[name] = value
		}
		return claimedTimer{ladder.Message{
			Destination: destination, At: time.Now().Add(-time.Duration(late) * time.Microsecond),
			Publishing: amqp.Publishing{MessageId: id, ContentType: contentType, Headers: table, Body: body},
		}, key, due, invalid}, err
	})
}
