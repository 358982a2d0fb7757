package timer

import (
	"context"
	"errors"
)

// Conditions for rows of the outbox table. They avoid "retry_at = '-infinity'", because PostgreSQL
// could then choose the index on retry_at, and read all unsendable rows to find one key.
const (
	// isUnsendableSQL is true if relays have given up on a timer: its retry_at is '-infinity'. If
	// they gave up after the first attempt, the message never reached the broker.
	isUnsendableSQL = `NOT isfinite(retry_at)`
	// isDeletableSQL is true if no relay is sending the timer: the timer is unsendable, or its
	// attempts were reset to 0 by setRetryNowSQL.
	isDeletableSQL = `(` + isUnsendableSQL + ` OR attempts = 0)`
)

// setRetryNowSQL makes an unsendable timer due again. If the timer had only one attempt, its
// message never reached the broker. The column "attempts" is then reset to 0, so that Cancel can
// still promise that the message will not arrive.
const setRetryNowSQL = `SET retry_at = now(), attempts = CASE attempts WHEN 1 THEN 0 ELSE attempts END`

// lockOutboxPrefixSQL narrows the given SQL condition to the outbox rows with the destination $1
// and the key prefix $2. The resulting SQL first locks these rows in key order, to avoid deadlocks.
func lockOutboxPrefixSQL(condition string) string {
	rows := hasPrefixSQL("outbox") + ` AND ` + condition
	return `(SELECT count(*) FROM (SELECT FROM ladder.outbox WHERE ` + rows + ` ORDER BY key, message_id FOR UPDATE) AS locked) > 0 AND ` + rows
}

var resendSQL = `
WITH resent AS (UPDATE ladder.outbox ` + setRetryNowSQL + ` WHERE ` + lockOutboxPrefixSQL(isUnsendableSQL) + ` RETURNING true)
SELECT count(*) FROM resent`

// Resend makes relays try unsendable timers again, for example after a size limit was raised.
// Resend selects the unsendable timers whose keys begin with prefix, and returns their number. The
// prefix may be empty. The messages keep their MessageId.
//
// To correct a message, schedule it again with the same key instead.
func (t *Timers) Resend(ctx context.Context, db DB, destination, prefix string) (int, error) {
	if err := errors.Join(checkDestination(destination), checkKey(prefix)); err != nil {
		return 0, err
	}
	return t.store.ResendPrefix(ctx, db, destination, prefix)
}

func (p postgres) ResendPrefix(ctx context.Context, db DB, destination, prefix string) (n int, err error) {
	err = p.queryRow(ctx, db, resendSQL, destination, prefix).Scan(&n)
	return n, err
}
