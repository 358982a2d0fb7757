package timer

import (
	"context"
	"errors"
)

// isUnsendableSQL is true for the rows of the outbox that relays have given up on: their retry_at
// is '-infinity'. If attempts is 1, no attempt can have reached the broker. With an equality,
// PostgreSQL could choose the index of retry_at, and read all such rows to find one key.
const isUnsendableSQL = `NOT isfinite(retry_at)`

// unsendableSQL is the condition for the unsendable timers with a prefix.
var unsendableSQL = hasPrefix("outbox") + ` AND ` + isUnsendableSQL

// lockUnsendableSQL locks these timers in the order of their keys, and counts them.
var lockUnsendableSQL = `(SELECT count(*) FROM (SELECT FROM ladder.outbox WHERE ` + unsendableSQL + ` ORDER BY key, message_id FOR UPDATE) AS locked)`

var resendSQL = `
WITH resent AS (UPDATE ladder.outbox SET retry_at = now() WHERE ` + lockUnsendableSQL + ` > 0 AND ` + unsendableSQL + ` RETURNING true)
SELECT count(*) FROM resent`

// Resend makes relays try unsendable timers again, for example after a limit was raised. It takes
// those whose keys begin with prefix, which may be empty, and returns their number. The messages
// keep their MessageId.
//
// To correct a message, schedule it again with the same key instead.
func (t *Timers) Resend(ctx context.Context, db DB, destination, prefix string) (int, error) {
	if err := errors.Join(checkDestination(destination), checkKey(prefix)); err != nil {
		return 0, err
	}
	return t.store.Revive(ctx, db, destination, prefix)
}

func (p postgres) Revive(ctx context.Context, db DB, destination, prefix string) (n int, err error) {
	err = p.queryRow(ctx, db, resendSQL, destination, prefix).Scan(&n)
	return n, err
}
