package timer_test

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

const readOnlyPoolSize = 4

// A readOnlySite has a full pool of read-only connections, with target_session_attrs=read-write.
// The pool has its own user, whose new connections can write.
type readOnlySite struct {
	site
	owner *site
	dials atomic.Int32
	// reachable is locked while new connections must hang.
	reachable sync.RWMutex
}

func newReadOnlySite(t *testing.T) *readOnlySite {
	t.Helper()
	owner := newSite(t)
	owner.run(`CREATE ROLE ladder LOGIN PASSWORD 'secret';
		GRANT USAGE ON SCHEMA ladder TO ladder; GRANT ALL ON ALL TABLES IN SCHEMA ladder TO ladder`)
	t.Cleanup(func() {
		_, err := owner.pool.Exec(context.Background(), owner.inSchema(`DROP OWNED BY ladder; DROP ROLE ladder`))
		require.NoError(t, err)
	})
	s := &readOnlySite{site: *owner, owner: owner}
	config := owner.pool.Config()
	config.MaxConns = readOnlyPoolSize
	config.ConnConfig.User, config.ConnConfig.Password = s.schema, "secret"
	config.ConnConfig.ValidateConnect = pgconn.ValidateConnectTargetSessionAttrsReadWrite
	config.BeforeConnect = func(context.Context, *pgx.ConnConfig) error {
		s.dials.Add(1)
		s.reachable.RLock()
		defer s.reachable.RUnlock()
		return nil
	}
	var err error
	s.pool, err = pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(s.pool.Close)
	s.makeReadOnly()
	s.dials.Store(0)
	return s
}

func (s *readOnlySite) fillDisk() {
	s.owner.run(`ALTER ROLE ladder SET default_transaction_read_only = on`)
}
func (s *readOnlySite) freeDisk() { s.owner.run(`ALTER ROLE ladder RESET ALL`) }

func (s *readOnlySite) write(ctx context.Context, db timer.DB) error {
	_, err := s.timers.Schedule(ctx, db, timer.Timer{Destination: "mail"})
	return err
}

func (s *readOnlySite) awaitWritable() {
	s.Helper()
	require.Eventually(s, func() bool { return s.write(s.Context(), s.pool) == nil }, testwait.Limit, 20*time.Millisecond)
}

func (s *readOnlySite) awaitDials(n int32) {
	s.Helper()
	require.Eventually(s, func() bool { return s.dials.Load() >= n }, testwait.Limit, 5*time.Millisecond)
}

func TestRelayKeepsThePoolOfAReadOnlyDatabase(t *testing.T) {
	t.Parallel()
	s, url := newReadOnlySite(t), brokertest.VHost(t)
	inbox := newMailbox(t, url)
	s.owner.schedule(timer.Timer{Destination: "mail"})
	s.fillDisk()
	logged := make(brokertest.Log, 100)
	s.relay(newPublisher(t, url), timer.RelayConfig{Logger: slog.New(slog.NewTextHandler(logged, nil))})
	logged.WaitFor(t, "read-only")
	s.awaitDials(2)
	require.Equal(t, 1, s.count("timers"), "the application can read")
	require.EqualValues(t, readOnlyPoolSize, s.pool.Stat().NewConnsCount())
	s.freeDisk()
	inbox.wait(t, 1)
}

// The pool stays full, and the reserve's first connection is read-only, like one to a former primary.
func TestRelayResetsItsReserveAfterAFailover(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	const unlimited = -1
	database := limitedUser(t, unlimited, s)
	alterUser := func(change string) {
		_, err := s.pool.Exec(t.Context(), `ALTER ROLE `+s.schema+`_user `+change)
		require.NoError(t, err)
	}
	alterUser(`SET default_transaction_read_only = on`)
	full := newFullPool(s, database)
	logged := make(brokertest.Log, 100)
	full.relay(s, timer.RelayConfig{Logger: slog.New(slog.NewTextHandler(logged, nil))})
	logged.WaitFor(t, "read-only")

	alterUser(`RESET ALL`)
	full.requireSending(s)
}

func TestFailedCallsKeepThePoolOfAReadOnlyDatabase(t *testing.T) {
	t.Parallel()
	type uncomparable struct {
		*pgxpool.Pool
		_ []string
	}
	for name, handle := range map[string]func(*pgxpool.Pool) timer.DB{
		"pool":    func(pool *pgxpool.Pool) timer.DB { return pool },
		"wrapper": func(pool *pgxpool.Pool) timer.DB { return uncomparable{Pool: pool} },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newReadOnlySite(t)
			s.fillDisk()
			began := time.Now()
			var callers sync.WaitGroup
			for range 20 {
				callers.Go(func() {
					for range 10 {
						assert.ErrorContains(t, s.write(t.Context(), handle(s.pool)), "25006")
					}
				})
			}
			callers.Wait()
			require.LessOrEqual(t, float64(s.dials.Load()), 1+time.Since(began).Seconds(), "one check a second")
			require.Zero(t, s.count("timers"), "the application can read")
			s.freeDisk()
			s.awaitWritable()
		})
	}
}

func TestTheSchemasOfAPoolShareTheCheckForAWritableServer(t *testing.T) {
	t.Parallel()
	s := newReadOnlySite(t)
	s.fillDisk()
	began := time.Now()
	for range 20 {
		timers, err := timer.New(timer.Config{Schema: s.schema})
		require.NoError(t, err)
		_, err = timers.Schedule(t.Context(), s.pool, timer.Timer{Destination: "mail"})
		require.ErrorContains(t, err, "25006")
	}
	require.LessOrEqual(t, float64(s.dials.Load()), 1+time.Since(began).Seconds(), "one check a second")
}

func TestTheCheckForAWritableServerOutlastsItsCaller(t *testing.T) {
	t.Parallel()
	s := newReadOnlySite(t)
	func() {
		s.reachable.Lock()
		defer s.reachable.Unlock()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		failed := make(chan error, 1)
		go func() { failed <- s.write(ctx, s.pool) }()
		s.awaitDials(1)
		require.Empty(t, failed, "the call waits for the check")
		cancel()
		require.ErrorContains(t, <-failed, "25006")
	}()
	require.Eventually(t, func() bool { return s.pool.Stat().TotalConns() == 0 }, testwait.Limit, 5*time.Millisecond)
	require.NoError(t, s.write(t.Context(), s.pool))
}

func TestRelayStopsDuringTheCheckForAWritableServer(t *testing.T) {
	t.Parallel()
	s := newReadOnlySite(t)
	s.reachable.Lock()
	defer s.reachable.Unlock()
	relay, err := s.timers.NewRelay(s.pool, newPublisher(t, "amqp://127.0.0.1:1"), timer.RelayConfig{})
	require.NoError(t, err)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	done := make(chan error, 1)
	go func() { done <- relay.Run(ctx) }()
	s.awaitDials(1)
	stop()
	require.Eventually(t, func() bool { return len(done) == 1 }, testwait.Limit, 5*time.Millisecond)
	require.NoError(t, <-done)
}

func TestAPoolAtItsConnectionLimitReadsAndRecovers(t *testing.T) {
	t.Parallel()
	s := newReadOnlySite(t)
	s.owner.run(fmt.Sprint(`ALTER ROLE ladder CONNECTION LIMIT `, readOnlyPoolSize))
	s.fillDisk()
	require.ErrorContains(t, s.write(t.Context(), struct{ *pgxpool.Pool }{s.pool}), "25006")
	require.Eventually(t, func() bool { return s.pool.Stat().TotalConns() == readOnlyPoolSize-1 }, testwait.Limit, 5*time.Millisecond)
	require.Zero(t, s.count("timers"), "the application can read")
	s.freeDisk()
	s.awaitWritable()
}

type resetCounter struct {
	timer.DB
	resets int
}

func (c *resetCounter) Reset() { c.resets++ }

func TestAHandleWithoutConfigIsResetAtOnce(t *testing.T) {
	t.Parallel()
	s := newReadOnlySite(t)
	s.fillDisk()
	handle := &resetCounter{DB: s.pool}
	require.ErrorContains(t, s.write(t.Context(), handle), "25006")
	require.Equal(t, 1, handle.resets)
	require.Zero(t, s.dials.Load())
}

// A mockPool answers each statement as a read-only database does.
type mockPool struct {
	config func() *pgxpool.Config // also makes the type uncomparable
	resets *int
}

func (m mockPool) QueryRow(context.Context, string, ...any) pgx.Row { return m }
func (m mockPool) Scan(...any) error                                { return &pgconn.PgError{Code: "25006"} }
func (m mockPool) Reset()                                           { *m.resets++ }
func (m mockPool) Config() *pgxpool.Config                          { return m.config() }

func TestAMockOfAPoolIsResetAtOnce(t *testing.T) {
	t.Parallel()
	timers, err := timer.New(timer.Config{})
	require.NoError(t, err)
	for name, config := range map[string]func() *pgxpool.Config{
		"nil":        func() *pgxpool.Config { return nil },
		"zero":       func() *pgxpool.Config { return &pgxpool.Config{} },
		"handmade":   func() *pgxpool.Config { return &pgxpool.Config{ConnConfig: &pgx.ConnConfig{}, MaxConns: 4} },
		"unexpected": func() *pgxpool.Config { panic("unexpected call") },
	} {
		mock := mockPool{config: config, resets: new(int)}
		for _, db := range []timer.DB{&mock, mock} {
			_, err := timers.Schedule(t.Context(), db, timer.Timer{Destination: "mail"})
			require.ErrorContains(t, err, "25006", name)
		}
		require.Equal(t, 2, *mock.resets, name)
	}
}

// A panickingPool is a user's wrapper of a pool, with a bug.
type panickingPool struct {
	*pgxpool.Pool
	resets atomic.Int32
}

func (p *panickingPool) Reset() {
	if p.resets.Add(1) == 1 {
		panic("a bug")
	}
	p.Pool.Reset()
}

func TestAPanicOfAPoolFailsOneCheck(t *testing.T) {
	t.Parallel()
	s := newReadOnlySite(t)
	pool := &panickingPool{Pool: s.pool}
	require.Eventually(t, func() bool { return s.write(t.Context(), pool) == nil }, testwait.Limit, 20*time.Millisecond)
	require.EqualValues(t, 2, pool.resets.Load())
}
