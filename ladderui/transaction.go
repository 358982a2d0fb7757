package ladderui

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/rabbitladder/ladder/timer"
)

// limitLocksSQL keeps a change from waiting for an hour with the locks that it already has, which
// would hold up those timers. A limit of the database's user stays.
const limitLocksSQL = `SELECT set_config('lock_timeout', '30s', true) WHERE current_setting('lock_timeout') = '0'`

// A beginner is a database of pgx that can begin a transaction.
type beginner interface {
	BeginTx(ctx context.Context, options pgx.TxOptions) (pgx.Tx, error)
}

// changeMany calls change, in a transaction if the database can begin one. After an error, unsure
// reports whether the change may have taken effect nevertheless.
func (h *handler) changeMany(ctx context.Context, change func(timer.DB) error) (unsure bool, err error) {
	pool, ok := h.Database.(beginner)
	if !ok {
		return true, change(h.Database)
	}
	t := &transaction{pool: pool}
	if err = change(t); t.tx == nil {
		return false, err
	}
	if err != nil {
		_ = t.tx.Rollback(ctx) // pgx closes the connection if this fails
		return false, err
	}
	return true, t.tx.Commit(ctx)
}

// A transaction begins with its first statement. The Timers of package timertest have none, and
// their pool can be nil.
type transaction struct {
	pool beginner
	tx   pgx.Tx
}

func (t *transaction) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	if t.tx == nil {
		tx, err := t.pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.ReadCommitted})
		if err == nil {
			t.tx = tx
			_, err = tx.Exec(ctx, limitLocksSQL)
		}
		if err != nil {
			return failedRow{err}
		}
	}
	return t.tx.QueryRow(ctx, sql, args...)
}

type failedRow struct{ err error }

func (r failedRow) Scan(...any) error { return r.err }

// withOutcome adds to an error of changeMany what has become of the timers.
func withOutcome(unsure bool, err error) error {
	if unsure {
		return fmt.Errorf("the change may have taken effect, so check the timers before you try again: %w", err)
	}
	return fmt.Errorf("nothing has changed: %w", err)
}
