package ladderui

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/rabbitladder/ladder/timer"
)

// setLockTimeoutSQL sets a lock timeout for the transaction, unless a timeout is already set.
// Otherwise the transaction could wait an hour for one row. Meanwhile, the timers whose rows are
// already locked by the transaction could not be sent.
const setLockTimeoutSQL = `SELECT set_config('lock_timeout', '30s', true) WHERE current_setting('lock_timeout') = '0'`

type txBeginner interface {
	BeginTx(ctx context.Context, options pgx.TxOptions) (pgx.Tx, error)
}

// inTransaction runs the change function in a transaction, or directly if the database has no
// BeginTx method. After an error, maybeApplied reports whether the change may have taken effect.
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

// A lazyTx begins its transaction on the first query. This lets tests pass a nil pool together with
// the in-memory Timers of package timertest, which run no queries.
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

// wrapTxError wraps an error from inTransaction to tell the user whether timers may have changed.
func wrapTxError(maybeApplied bool, err error) error {
	if maybeApplied {
		return fmt.Errorf("the change may have taken effect, so check the timers before you try again: %w", err)
	}
	return fmt.Errorf("nothing has changed: %w", err)
}
