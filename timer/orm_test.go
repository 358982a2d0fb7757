package timer_test

import (
	"context"
	"database/sql"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/postgrestest"
	"github.com/rabbitladder/ladder/timer"
)

// bunTx has what matters of a bun.Tx: it formats "?" and ignores the arguments for $1.
type bunTx struct{ *sql.Tx }

func (tx bunTx) QueryRowContext(ctx context.Context, query string, _ ...any) *sql.Row {
	return tx.Tx.QueryRowContext(ctx, query)
}

func (bunTx) NewRaw(string, ...any) any { return nil }

// bunDB is the same for a *bun.DB.
type bunDB struct{ *bunState }

type bunState struct{ *sql.DB }

func (db *bunDB) QueryRowContext(ctx context.Context, query string, _ ...any) *sql.Row {
	return db.DB.QueryRowContext(ctx, query)
}

func (*bunDB) NewRaw(string, ...any) any { return nil }

// PreparedStmtTX has what matters of a *gorm.PreparedStmtTX: it returns a row that panics if a
// statement cannot be prepared.
type PreparedStmtTX struct{ Tx }

// Tx is the interface that GORM embeds.
type Tx interface {
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
}

func (*PreparedStmtTX) QueryRowContext(context.Context, string, ...any) *sql.Row { return new(sql.Row) }

// countingTx is a wrapper for which $1 works. Its method must be used.
type countingTx struct {
	*sql.Tx
	calls int
}

func (tx *countingTx) QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row {
	tx.calls++
	return tx.Tx.QueryRowContext(ctx, query, args...)
}

func TestHandlesOfORMs(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	db, err := sql.Open("pgx", postgrestest.URL(t))
	require.NoError(t, err)
	defer db.Close() //nolint:errcheck // only the queries count
	tx, err := db.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	defer tx.Rollback() //nolint:errcheck // as above
	counting := &countingTx{Tx: tx}
	for name, handle := range map[string]timer.DB{
		"bun.Tx": timer.SQL(bunTx{tx}), "*bun.Tx": timer.SQL(&bunTx{tx}), "a wrapped bun.Tx": timer.SQL(struct{ bunTx }{bunTx{tx}}),
		"*bun.DB": timer.SQL(&bunDB{&bunState{db}}), "GORM": timer.SQL(&PreparedStmtTX{tx}), "counting": timer.SQL(counting),
	} {
		scheduled, err := s.timers.Schedule(t.Context(), handle, timer.Timer{Destination: "mail", Key: name, Delay: time.Hour})
		require.NoError(t, err, name)
		require.Equal(t, name, scheduled.Key)
	}
	require.Equal(t, 1, counting.calls)
	require.Equal(t, 1, s.count("timers"), "only that of *bun.DB is committed")
}
