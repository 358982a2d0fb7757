// Package timers tests the code in the documents that uses timers or a database, such as recipes of
// docs/cookbook.md. It is a separate module, so that the root module does not depend on pgx.
package timers

import (
	"context"
	"crypto/rand"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/postgrestest"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/timer"
	"github.com/rabbitladder/ladder/timer/timertest"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

// inMemory runs a test on the virtual clock, which starts on 2000-01-01.
func inMemory(t *testing.T, test func(*testing.T, *laddertest.Broker, *timer.Timers)) {
	t.Helper()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) {
		t.Helper()
		test(t, b, timertest.New(t, b, timer.Config{}))
	})
}

// database gives a test its own schema in PostgreSQL, and runs the setup statements in it.
func database(t *testing.T, setup string) (*pgxpool.Pool, *timer.Timers) {
	t.Helper()
	schema := "cookbook_" + strings.ToLower(rand.Text())
	config, err := pgxpool.ParseConfig(postgrestest.URL(t))
	require.NoError(t, err)
	config.ConnConfig.RuntimeParams["search_path"] = schema
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	timers, err := timer.New(timer.Config{Schema: schema})
	require.NoError(t, err)
	require.NoError(t, timers.Migrate(t.Context(), pool))
	t.Cleanup(func() {
		_, err := pool.Exec(context.WithoutCancel(t.Context()), "DROP SCHEMA "+schema+" CASCADE")
		require.NoError(t, err)
	})
	_, err = pool.Exec(t.Context(), setup)
	require.NoError(t, err)
	return pool, timers
}

// number returns the result of a query for one number.
func number(t *testing.T, pool *pgxpool.Pool, query string) int {
	t.Helper()
	var n int
	require.NoError(t, pool.QueryRow(t.Context(), query).Scan(&n))
	return n
}

// column returns the result of a query for one column of text.
func column(t *testing.T, pool *pgxpool.Pool, query string) []string {
	t.Helper()
	rows, err := pool.Query(t.Context(), query)
	require.NoError(t, err)
	values, err := pgx.CollectRows(rows, pgx.RowTo[string])
	require.NoError(t, err)
	return values
}
