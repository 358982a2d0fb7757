package ladderui

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/rabbitladder/ladder/timer"
)

// setLockTimeoutSQL keeps a change from waiting for an hour with the locks that it already has, which
// would hold up those timers. A limit of the database's user stays.
const setLockTimeoutSQL = `SELECT set_config('lock_timeout', '30s', true) WHERE current_setting('lock_timeout') = '0'`

// A txBeginner is a database of pgx that can begin a transaction.
type txBeginner interface {
	BeginTx(ctx context.Context, options pgx.TxOptions) (pgx.Tx, error)
}

// inTransaction calls change, in a transaction if the database can begin one. After an error, unsure
// reports whether the change may have taken effect nevertheless.
func (h *handler) inTransaction(ctx context.Context, change func(timer.DB) error) (maybeApplied bool, err error) {
	pool, ok := h.Database.(txBeginner)
	if !ok {
		return true, change(h.Database)
	}
	t := &lazyTx{pool: pool}
	if err = change(t); t.tx == nil {
		return false, err
	}
	if err != nil {
		_ = t.tx.Rollback(ctx) // pgx closes the connection if this fails
		return false, err
	}
	return true, t.tx.Commit(ctx)
}

// A lazyTx begins with its first statement. The Timers of package timertest have none, and
// their pool can be nil.
type lazyTx struct {
	pool txBeginner
	tx   pgx.Tx
}

func (t *lazyTx) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	if t.tx == nil {
		tx, err := t.pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.ReadCommitted})
		if err == nil {
			t.tx = tx
			_, err = tx.Exec(ctx, setLockTimeoutSQL)
		}
		if err != nil {
			return errorRow{err}
		}
	}
	return t.tx.QueryRow(ctx, sql, args...)
}

type errorRow struct{ err error }

func (r errorRow) Scan(...any) error { return r.err }

// wrapTxError adds to an error of inTransaction what has become of the timers.
func wrapTxError(maybeApplied bool, err error) error {
	if maybeApplied {
		return fmt.Errorf("the change may have taken effect, so check the timers before you try again: %w", err)
	}
	return fmt.Errorf("nothing has changed: %w", err)
}
