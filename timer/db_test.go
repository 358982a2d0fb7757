package timer_test

import (
	"database/sql"
	"net/url"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/dumptest"
	"github.com/rabbitladder/ladder/internal/test/postgrestest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

func TestErrorsOfTheDatabaseAreSafeToPrint(t *testing.T) {
	t.Parallel()
	const password = "the-databases-password"
	database, err := url.Parse(postgrestest.URL(t))
	require.NoError(t, err)
	database.User = url.UserPassword("stranger", password)
	ctx := testwait.Context(t)
	pool, err := pgxpool.New(ctx, database.String())
	require.NoError(t, err)
	defer pool.Close()
	db := stdlib.OpenDB(*pool.Config().ConnConfig)
	defer func() { assert.NoError(t, db.Close()) }()
	timers, err := timer.New(timer.Config{})
	require.NoError(t, err)
	relay, err := timers.NewRelay(pool, newPublisher(t, "amqp://127.0.0.1:1"), timer.RelayConfig{})
	require.NoError(t, err)

	errs := map[string]error{"Migrate": timers.Migrate(ctx, pool), "Run": relay.Run(ctx)}
	_, errs["Schedule"] = timers.Schedule(ctx, pool, timer.Timer{Destination: "mail"})
	_, errs["Status"] = timers.Status(ctx, pool)
	_, errs["Cancel"] = timers.Cancel(ctx, timer.SQL(db), "mail", "trial:1")
	for name, err := range errs {
		assert.Empty(t, dumptest.Exposed(err, password), name)
		var failed *pgconn.ConnectError
		require.ErrorAs(t, err, &failed, name)
		assert.EqualError(t, failed, pool.Ping(ctx).Error(), name)
	}
}

func TestAnUnparsedURLShowsNoPassword(t *testing.T) {
	t.Parallel()
	timers, err := timer.New(timer.Config{})
	require.NoError(t, err)
	for _, address := range []string{
		"postgres://shop:secret@127.0.0.1:1/shop?sslmode=disabled",
		"postgres://shop:a/b?target_session_attrs=secret@127.0.0.1:1/shop",
		"host=127.0.0.1 port=1 password=a secret",
	} {
		db, err := sql.Open("pgx", address)
		require.NoError(t, err)
		_, err = timers.Schedule(t.Context(), timer.SQL(db), timer.Timer{Destination: "mail"})
		require.ErrorContains(t, err, "cannot be parsed", address)
		assert.NotContains(t, err.Error(), "secret")
		assert.Empty(t, dumptest.Exposed(err, "secret"), address)
		require.NoError(t, db.Close())
	}
}
