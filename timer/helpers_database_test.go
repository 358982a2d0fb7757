package timer_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/postgrestest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

// A site is a schema for one test.
type site struct {
	testing.TB
	pool   *pgxpool.Pool
	schema string
	timers *timer.Timers
}

func newSite(tb testing.TB) *site {
	tb.Helper()
	return newSiteAt(tb, postgrestest.URL(tb))
}

func newSiteAt(tb testing.TB, url string) *site {
	tb.Helper()
	s := &site{TB: tb, schema: "test_" + strings.ToLower(rand.Text()[:10])}
	config, err := pgxpool.ParseConfig(url)
	require.NoError(tb, err)
	config.MaxConns = 24
	s.pool, err = pgxpool.NewWithConfig(tb.Context(), config)
	require.NoError(tb, err)
	tb.Cleanup(s.pool.Close)
	s.timers, err = timer.New(timer.Config{Schema: s.schema})
	require.NoError(tb, err)
	require.NoError(tb, s.timers.Migrate(tb.Context(), s.pool))
	tb.Cleanup(func() {
		_, err := s.pool.Exec(context.Background(), `DROP SCHEMA `+s.schema+` CASCADE`)
		require.NoError(tb, err)
	})
	return s
}

// count returns the number of rows of a table.
func (s *site) count(table string) int {
	s.Helper()
	var n int
	require.NoError(s, s.pool.QueryRow(s.Context(), `SELECT count(*) FROM `+s.schema+`.`+table).Scan(&n))
	return n
}

func (s *site) inSchema(script string) string { return strings.ReplaceAll(script, "ladder", s.schema) }

func (s *site) run(script string) {
	s.Helper()
	_, err := s.pool.Exec(testwait.Context(s), s.inSchema(script))
	require.NoError(s, err)
}

func (s *site) ask(db timer.DB, query string) string {
	s.Helper()
	var answer string
	require.NoError(s, db.QueryRow(testwait.Context(s), s.inSchema(`SELECT (`+query+`)::text`)).Scan(&answer))
	return answer
}

// open runs a script in a transaction that stays open.
func (s *site) open(script string) pgx.Tx {
	s.Helper()
	tx, err := s.pool.Begin(s.Context())
	require.NoError(s, err)
	s.Cleanup(func() { _ = tx.Rollback(context.Background()) })
	_, err = tx.Exec(testwait.Context(s), s.inSchema(script))
	require.NoError(s, err)
	return tx
}

// openTx begins a transaction that ends with the test at the latest.
func (s *site) openTx() pgx.Tx {
	s.Helper()
	tx, err := s.pool.Begin(s.Context())
	require.NoError(s, err)
	s.Cleanup(func() { _ = tx.Rollback(context.Background()) })
	return tx
}

// blockedBy starts do and waits until tx blocks it. The returned function commits tx and waits for
// do.
func (s *site) blockedBy(tx pgx.Tx, do func() error) (finish func()) {
	s.Helper()
	var group errgroup.Group
	group.Go(do)
	require.Eventually(s, func() bool {
		var blocked bool
		const query = `SELECT EXISTS (SELECT FROM pg_stat_activity WHERE $1 = ANY (pg_blocking_pids(pid)))`
		return s.pool.QueryRow(s.Context(), query, tx.Conn().PgConn().PID()).Scan(&blocked) == nil && blocked
	}, testwait.Limit, 5*time.Millisecond)
	return func() {
		s.Helper()
		require.NoError(s, tx.Commit(s.Context()))
		require.NoError(s, group.Wait())
	}
}

// rowsRead returns a counter of the rows that a transaction reads from the table timers.
func (s *site) rowsRead(tx pgx.Tx) (n int) {
	s.Helper()
	const query = `SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables WHERE relid = $1::text::regclass`
	require.NoError(s, tx.QueryRow(s.Context(), query, s.schema+".timers").Scan(&n))
	return n
}

// newDatabase creates a database with an encoding, and returns its URL.
func newDatabase(tb testing.TB, encoding string) string {
	tb.Helper()
	server := postgrestest.URL(tb)
	conn, err := pgx.Connect(tb.Context(), server)
	require.NoError(tb, err)
	name := "test_" + strings.ToLower(rand.Text()[:10])
	_, err = conn.Exec(tb.Context(), fmt.Sprintf(`CREATE DATABASE %s TEMPLATE template0 ENCODING '%s' LC_COLLATE 'C' LC_CTYPE 'C'`, name, encoding))
	require.NoError(tb, err)
	tb.Cleanup(func() {
		_, err := conn.Exec(context.Background(), `DROP DATABASE `+name)
		require.NoError(tb, errors.Join(err, conn.Close(context.Background())))
	})
	u, err := url.Parse(server)
	require.NoError(tb, err)
	u.Path = name
	query := u.Query()
	query.Set("client_encoding", "UTF8") // Go's; pgx leaves the database's
	u.RawQuery = query.Encode()
	return u.String()
}

// asUser returns the site as a new user sees it, who has only the given grants. They name the
// schema ladder and the user shop.
func (s *site) asUser(grants ...string) *site {
	s.Helper()
	role := s.schema + "_user"
	names := strings.NewReplacer(" ladder", " "+s.schema, "TO shop", "TO "+role)
	_, err := s.pool.Exec(s.Context(), fmt.Sprintf(`CREATE ROLE %s LOGIN PASSWORD 'secret'; `, role)+names.Replace(strings.Join(grants, "; ")))
	require.NoError(s, err)
	s.Cleanup(func() {
		_, err := s.pool.Exec(context.Background(), fmt.Sprintf(`DROP OWNED BY %s; DROP ROLE %[1]s`, role))
		require.NoError(s, err)
	})

	database, err := url.Parse(s.pool.Config().ConnString())
	require.NoError(s, err)
	database.User = url.UserPassword(role, "secret")
	granted := *s
	granted.pool, err = pgxpool.New(s.Context(), database.String())
	require.NoError(s, err)
	s.Cleanup(granted.pool.Close)
	return &granted
}

// newSiteWithUser returns a site in a database of its own, as its owner sees it and as a user with
// the documented grants does.
func newSiteWithUser(t *testing.T) (owner, user *site) {
	t.Helper()
	owner = newSiteAt(t, newDatabase(t, "UTF8"))
	user = owner.asUser(grantsIn(t, "../docs/reference/database.md")...)
	return owner, user
}

const hideVersion = `REVOKE EXECUTE ON FUNCTION version() FROM PUBLIC`

// makeReadOnly leaves the pool with read-only connections, as a switchover does. New ones can write.
func (s *site) makeReadOnly() {
	s.Helper()
	var held []*pgxpool.Conn
	defer func() {
		for _, conn := range held {
			conn.Release()
		}
	}()
	for range s.pool.Config().MaxConns {
		conn, err := s.pool.Acquire(s.Context())
		require.NoError(s, err)
		held = append(held, conn)
		_, err = conn.Exec(s.Context(), `SET default_transaction_read_only = on`)
		require.NoError(s, err)
	}
}

// partition replaces an empty table with one that has two partitions. The first has the rows in
// which the column has the given value.
func (s *site) partition(table, column, value string) {
	s.Helper()
	s.run(fmt.Sprintf(`ALTER TABLE ladder.%[1]s RENAME TO plain;
		CREATE TABLE ladder.%[1]s (LIKE ladder.plain INCLUDING ALL) PARTITION BY LIST (%[2]s);
		CREATE TABLE ladder.first PARTITION OF ladder.%[1]s FOR VALUES IN ('%[3]s');
		CREATE TABLE ladder.second PARTITION OF ladder.%[1]s DEFAULT;
		DROP TABLE ladder.plain`, table, column, value))
}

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

// limitedUser returns the URL of a user that may use the sites' tables, on few connections.
func limitedUser(t *testing.T, connections int, sites ...*site) string {
	t.Helper()
	admin := sites[0].pool
	role := sites[0].schema + "_user"
	_, err := admin.Exec(t.Context(), fmt.Sprintf(`CREATE ROLE %s LOGIN PASSWORD 'secret' CONNECTION LIMIT %d`, role, connections))
	require.NoError(t, err)
	t.Cleanup(func() {
		_, err := admin.Exec(context.Background(), fmt.Sprintf(`DROP OWNED BY %s; DROP ROLE %[1]s`, role))
		require.NoError(t, err)
	})
	for _, s := range sites {
		_, err = admin.Exec(t.Context(), fmt.Sprintf(`GRANT USAGE ON SCHEMA %s TO %s; GRANT ALL ON ALL TABLES IN SCHEMA %[1]s TO %[2]s`, s.schema, role))
		require.NoError(t, err)
	}
	database, err := url.Parse(postgrestest.URL(t))
	require.NoError(t, err)
	database.User = url.UserPassword(role, "secret")
	return database.String()
}

// A fullPool is a pool without a free connection, for relays that send to one mailbox.
type fullPool struct {
	pool      *pgxpool.Pool
	open      *atomic.Int32
	publisher *ladder.Publisher
	inbox     *mailbox
}

func newFullPool(s *site, database string) *fullPool {
	s.Helper()
	broker := brokertest.VHost(s.TB)
	full, _, open := s.withFullPool(database)
	return &fullPool{
		pool:      full.pool,
		open:      open,
		publisher: newPublisher(s.TB, broker),
		inbox:     newMailbox(s.TB, broker),
	}
}

// reserved returns the number of open connections beyond the pool.
func (f *fullPool) reserved() int { return int(f.open.Load()) - 1 }

func (f *fullPool) relay(s *site, config timer.RelayConfig) (stop func()) {
	s.Helper()
	onFullPool := *s
	onFullPool.pool = f.pool
	return onFullPool.relay(f.publisher, config)
}

// requireSending schedules a timer for each tenant, and waits until all have been sent.
func (f *fullPool) requireSending(tenants ...*site) {
	before := len(f.inbox.all())
	for _, s := range tenants {
		s.schedule(timer.Timer{Destination: "mail"})
	}
	f.inbox.wait(tenants[0].TB, before+len(tenants))
	for _, s := range tenants {
		require.True(s, testwait.Poll(testwait.Limit, func() bool { return s.count("outbox") == 0 }))
	}
}
