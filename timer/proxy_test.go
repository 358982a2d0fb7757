package timer_test

import (
	"context"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/timer"
)

// A splittingProxy routes statements as Pgpool-II does until a transaction has written.
type splittingProxy struct {
	primary timer.DB
	standby timer.DB
}

var writingStatement = regexp.MustCompile(`\b(INSERT|UPDATE|DELETE)\b`)

func (p splittingProxy) QueryRow(ctx context.Context, statement string, args ...any) pgx.Row {
	asksForPrimary := strings.HasPrefix(statement, "/*NO LOAD BALANCE*/")
	if asksForPrimary || writingStatement.MatchString(statement) {
		return p.primary.QueryRow(ctx, statement, args...)
	}
	return p.standby.QueryRow(ctx, statement, args...)
}

// laggingStandby returns a read-only session that sees no later changes.
func (s *site) laggingStandby() timer.DB {
	s.Helper()
	tx, err := s.pool.BeginTx(s.Context(), pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly})
	require.NoError(s, err)
	s.Cleanup(func() { require.NoError(s, tx.Rollback(context.Background())) })
	_, err = tx.Exec(s.Context(), `SELECT true`) // takes the snapshot
	require.NoError(s, err)
	return tx
}
