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
	// attempts were reset to 0 by resetAttemptsSQL.
	isDeletableSQL = `(` + isUnsendableSQL + ` OR attempts = 0)`
	// isBackingOffSQL is true if the next attempt is further away than any lease, so no relay holds
	// the row. It reads the clock for each row, because a lease can begin while a statement runs.
	isBackingOffSQL = `retry_at > clock_timestamp() + interval '30 s'`
)

// resetAttemptsSQL is an assignment for a timer that is resent. If an unsendable timer had only one
// attempt, its message never reached the broker. The column "attempts" is then reset to 0, so that
// Cancel can still promise that the message will not arrive.
const resetAttemptsSQL = `attempts = CASE WHEN attempts = 1 AND ` + isUnsendableSQL + ` THEN 0 ELSE attempts END`

// lockOutboxPrefixSQL narrows the given SQL condition to the outbox rows with the destination $1
// and the key prefix $2. The resulting SQL first locks these rows in key order, to avoid deadlocks.
func lockOutboxPrefixSQL(condition string) string {
	rows := hasPrefixSQL + ` AND ` + condition
	return `(SELECT count(*) FROM (SELECT FROM ladder.outbox WHERE ` + rows + ` ORDER BY key, message_id FOR UPDATE) AS locked) > 0 AND ` + rows
}

// resendSQL takes the due time as the retry time. With one time for all, the groups of different
// transactions would become one, which relays could split anywhere.
var resendSQL = `
WITH resent AS (
    UPDATE ladder.outbox SET retry_at = least(` + clampSQL("due") + `, clock_timestamp()), ` + resetAttemptsSQL + `
    WHERE ` + lockOutboxPrefixSQL(`(`+isUnsendableSQL+` OR `+isBackingOffSQL+`)`) + ` RETURNING true
)
SELECT count(*) FROM resent`

// Resend makes relays try failed timers again at once, for example after a size limit was raised or
// a missing exchange was declared. It selects the timers whose keys begin with prefix, if they are
// unsendable or their next attempt is over 30 seconds away, and returns their number. The prefix
// may be empty. The messages keep their MessageId.
//
// To correct an unsendable timer, schedule it again with the same key instead. An outbox message is
// not replaced, so also cancel it by its MessageID, as [Timers.Cancel] describes. For a run,
// correct the schedule and cancel the run.
//
// A relay that starts also tries all unsendable timers again.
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
