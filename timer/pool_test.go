package timer_test

import (
	"context"
	"fmt"
	"log/slog"
	"net/url"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/postgrestest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

// withFullPool returns the site with a pool of one connection, and that connection, which is taken.
// open counts the connections that have passed the pool's hooks.
func (s *site) withFullPool(database string) (_ *site, taken *pgxpool.Conn, open *atomic.Int32) {
	s.Helper()
	config, err := pgxpool.ParseConfig(database)
	require.NoError(s, err)
	open = new(atomic.Int32)
	config.MaxConns = 1
	config.AfterConnect = func(context.Context, *pgx.Conn) error { open.Add(1); return nil }
	config.BeforeClose = func(*pgx.Conn) { open.Add(-1) }
	full := *s
	full.pool, err = pgxpool.NewWithConfig(s.Context(), config)
	require.NoError(s, err)
	s.Cleanup(full.pool.Close)
	taken, err = full.pool.Acquire(s.Context())
	require.NoError(s, err)
	s.Cleanup(taken.Release)
	return &full, taken, open
}

func TestAFullPoolHoldsUpNoTimer(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	broker := brokertest.VHost(t)
	inbox := newMailbox(t, broker)
	s.schedule(timer.Timer{Destination: "mail"})
	_, err := s.timers.Repeat(t.Context(), s.pool, timer.Recurring{Destination: "mail", Key: "yearly", Cron: "@yearly"})
	require.NoError(t, err)
	_, err = s.pool.Exec(t.Context(), `UPDATE `+s.schema+`.recurring SET next = '2021-01-01T00:00Z'`)
	require.NoError(t, err)

	full, _, open := s.withFullPool(postgrestest.URL(t))
	t.Cleanup(func() { require.EqualValues(t, 1, open.Load(), "Run closes the reserve") })
	full.relay(newPublisher(t, broker), timer.RelayConfig{})
	inbox.wait(t, 2)
	require.Eventually(t, func() bool { return s.count("outbox") == 0 }, testwait.Limit, 10*time.Millisecond)
	require.EqualValues(t, 2, open.Load(), "the reserve is one connection, with the pool's hooks")
}

// The user may open no connection beyond its pool. It takes ten seconds until the relay logs.
func TestFaultRelayNamesAFullPool(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	role := s.schema + "_user"
	_, err := s.pool.Exec(t.Context(), fmt.Sprintf(`CREATE ROLE %s LOGIN PASSWORD 'secret' CONNECTION LIMIT 1;
		GRANT USAGE ON SCHEMA %s TO %[1]s; GRANT ALL ON ALL TABLES IN SCHEMA %[2]s TO %[1]s`, role, s.schema))
	require.NoError(t, err)
	t.Cleanup(func() {
		_, err := s.pool.Exec(context.Background(), fmt.Sprintf(`DROP OWNED BY %s; DROP ROLE %[1]s`, role))
		require.NoError(t, err)
	})
	database, err := url.Parse(postgrestest.URL(t))
	require.NoError(t, err)
	database.User = url.UserPassword(role, "secret")
	broker := brokertest.VHost(t)
	inbox := newMailbox(t, broker)
	id := s.schedule(timer.Timer{Destination: "mail"}).MessageID

	full, taken, _ := s.withFullPool(database.String())
	logged := make(brokertest.Log, 100)
	full.relay(newPublisher(t, broker), timer.RelayConfig{Logger: slog.New(slog.NewTextHandler(logged, nil))})
	line := logged.WaitFor(t, "retrying")
	require.Contains(t, line, "the pool is full (MaxConns 1)")
	require.Contains(t, line, "53300", "too many connections")
	taken.Release()
	require.Equal(t, id, inbox.wait(t, 1)[0].MessageId)
}

func TestRelayOnAFullPoolOfNew2(t *testing.T) {
	t.Parallel()
	s, broker := newSite(t), brokertest.VHost(t)
	inbox := newMailbox(t, broker)
	s.schedule(timer.Timer{Destination: "mail"})
	var opened atomic.Int32
	pool, err := pgxpool.New2(t.Context(), postgrestest.URL(t), pgxpool.Options{
		MaxConns: 2, MinConns: new(int32(2)), MinIdleConns: new(int32(2)),
		AfterConnect: func(context.Context, *pgx.Conn) error { opened.Add(1); return nil },
	})
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	for range 2 {
		taken, err := pool.Acquire(t.Context())
		require.NoError(t, err)
		t.Cleanup(taken.Release)
	}
	full := *s
	full.pool = pool
	full.relay(newPublisher(t, broker), timer.RelayConfig{})
	inbox.wait(t, 1)
	require.EqualValues(t, 3, opened.Load(), "the reserve is one connection, with the pool's hooks")
}

func TestPoolOfNew2NamesAnInvalidParameter(t *testing.T) {
	t.Parallel()
	timers, err := timer.New(timer.Config{})
	require.NoError(t, err)
	pool, err := pgxpool.New2(t.Context(), "postgres://127.0.0.1:1/shop?connect_timeout=2s", pgxpool.Options{})
	require.NoError(t, err)
	defer pool.Close()
	require.ErrorContains(t, timers.Migrate(t.Context(), pool), "connect_timeout")
}
