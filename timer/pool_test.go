package timer_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/postgrestest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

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
	database := limitedUser(t, 1, s)
	broker := brokertest.VHost(t)
	inbox := newMailbox(t, broker)
	id := s.schedule(timer.Timer{Destination: "mail"}).MessageID

	full, taken, _ := s.withFullPool(database)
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

// newTenants returns sites that share a pool.
func newTenants(t *testing.T, n int) []*site {
	t.Helper()
	first := newSite(t)
	tenants := []*site{first}
	for i := 1; i < n; i++ {
		s := &site{TB: t, pool: first.pool, schema: first.schema + "_" + strconv.Itoa(i)}
		var err error
		s.timers, err = timer.New(timer.Config{Schema: s.schema})
		require.NoError(t, err)
		require.NoError(t, s.timers.Migrate(t.Context(), s.pool))
		t.Cleanup(func() {
			_, err := s.pool.Exec(context.Background(), `DROP SCHEMA `+s.schema+` CASCADE`)
			require.NoError(t, err)
		})
		tenants = append(tenants, s)
	}
	return tenants
}

func TestRelaysOfAPoolShareAReserve(t *testing.T) {
	t.Parallel()
	tenants := newTenants(t, 7)
	full := newFullPool(tenants[0], postgrestest.URL(t))
	var stops []func()
	for i, s := range tenants {
		stops = append(stops, full.relay(s, timer.RelayConfig{}))
		full.requireSending(s)
		require.LessOrEqual(t, full.reserved(), min(i+1, 4))
	}
	for i := 1; i < len(tenants); i++ {
		stops[i-1]()
		running := tenants[i:]
		full.requireSending(running...)
		require.LessOrEqual(t, full.reserved(), min(len(running), 4))
	}
	stops[len(stops)-1]()
	require.Zero(t, full.reserved(), "the last relay closes the reserve")
	require.False(t, timer.HasReserve(full.pool), "nothing keeps the pool in memory")

	full.relay(tenants[0], timer.RelayConfig{})
	full.requireSending(tenants[0])
	require.Equal(t, 1, full.reserved())
}

func TestARelayCanRunTwice(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	full := newFullPool(s, postgrestest.URL(t))
	relay, err := s.timers.NewRelay(full.pool, full.publisher, timer.RelayConfig{})
	require.NoError(t, err)
	run := func() (stop func()) {
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- relay.Run(ctx) }()
		return func() {
			cancel()
			require.NoError(t, <-done)
		}
	}
	for range 2 {
		stopFirst := run()
		full.requireSending(s)
		stopSecond := run()
		full.requireSending(s)
		stopFirst()
		full.requireSending(s)
		stopSecond()
		require.Zero(t, full.reserved())
		require.False(t, timer.HasReserve(full.pool))
	}
}

func TestRelaysStartAndStopAtTheSameTime(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	full := newFullPool(s, postgrestest.URL(t))
	relay, err := s.timers.NewRelay(full.pool, full.publisher, timer.RelayConfig{})
	require.NoError(t, err)
	var runs sync.WaitGroup
	for i := range 6 {
		runs.Go(func() {
			for range 5 {
				ctx, cancel := context.WithTimeout(t.Context(), time.Duration(i)*50*time.Millisecond)
				assert.NoError(t, relay.Run(ctx))
				cancel()
			}
		})
	}
	runs.Wait()
	require.Zero(t, full.reserved())
	require.False(t, timer.HasReserve(full.pool))
}

// Each statement of the locked tenant's relay blocks for ten seconds, in several loops at once.
func TestALockedTenantHoldsUpNoOther(t *testing.T) {
	t.Parallel()
	tenants := newTenants(t, 6)
	locked, others := tenants[0], tenants[1:]
	full := newFullPool(locked, postgrestest.URL(t))
	for _, s := range tenants {
		full.relay(s, timer.RelayConfig{})
	}
	full.requireSending(tenants...)

	tx, err := locked.pool.Begin(t.Context())
	require.NoError(t, err)
	defer func() { require.NoError(t, tx.Rollback(context.Background())) }()
	_, err = tx.Exec(t.Context(), fmt.Sprintf(`LOCK %s.timers, %[1]s.recurring, %[1]s.outbox`, locked.schema))
	require.NoError(t, err)
	blocked := func() (n int) {
		const statement = `SELECT count(*) FROM pg_stat_activity WHERE $1 = ANY (pg_blocking_pids(pid))`
		require.NoError(t, locked.pool.QueryRow(t.Context(), statement, tx.Conn().PgConn().PID()).Scan(&n))
		return n
	}
	require.True(t, testwait.Poll(testwait.Limit, func() bool { return blocked() > 0 }))
	for range 5 {
		full.requireSending(others...)
	}
	// A statement that the relay has given up on can still be listed beside the next one.
	require.True(t, testwait.Poll(testwait.Limit, func() bool { return blocked() == 1 }), "a relay takes one connection")
}

func TestRelaysShareTheOnlyConnectionThatTheServerAllows(t *testing.T) {
	t.Parallel()
	tenants := newTenants(t, 6)
	full := newFullPool(tenants[0], limitedUser(t, 2, tenants...))
	for _, s := range tenants {
		full.relay(s, timer.RelayConfig{})
	}
	full.requireSending(tenants...)
	require.Equal(t, 1, full.reserved())
}

// A sendLog is an Observer that keeps the lateness of each sent message.
type sendLog struct {
	timer.NopObserver
	mu   sync.Mutex
	late []time.Duration
}

func (l *sendLog) TimerSent(_ string, late time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.late = append(l.late, late)
}

func (l *sendLog) sorted() []time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Sorted(slices.Values(l.late))
}

// The pool stays full for twice the time of a lease. One tenant has a backlog all the while, and
// each other tenant has a timer every two seconds.
func TestFaultLongSixtyRelaysOnAFullPool(t *testing.T) {
	const (
		duration   = time.Minute
		timersEach = 30
		minBacklog = 10_000
	)
	tenants := newTenants(t, 60)
	busy, others := tenants[0], tenants[1:]
	full := newFullPool(busy, postgrestest.URL(t))
	var backlog, punctual sendLog
	stops := []func(){full.relay(busy, timer.RelayConfig{Observer: &backlog})}
	for _, s := range others {
		stops = append(stops, full.relay(s, timer.RelayConfig{Observer: &punctual}))
	}
	add := func(s *site, n int, first time.Time, apart time.Duration) {
		timers := make([]timer.Timer, n)
		for i := range timers {
			timers[i] = timer.Timer{Destination: "mail", At: first.Add(time.Duration(i) * apart)}
		}
		_, err := s.timers.ScheduleMany(t.Context(), s.pool, timers)
		require.NoError(t, err)
	}
	full.requireSending(tenants...)
	for _, s := range others {
		add(s, timersEach, time.Now().Add(time.Second), duration/timersEach)
	}
	total := len(tenants) + len(others)*timersEach
	var mostReserved, arrived int
	ids := map[string]bool{}
	emptyInbox := func() { // so that the test needs little memory
		full.inbox.mu.Lock()
		defer full.inbox.mu.Unlock()
		for _, a := range full.inbox.got {
			ids[a.MessageId] = true
			arrived++
		}
		full.inbox.got = nil
	}
	for end := time.Now().Add(duration); time.Now().Before(end); time.Sleep(250 * time.Millisecond) {
		if busy.count("timers") < minBacklog {
			add(busy, minBacklog, time.Now().Add(-time.Hour), time.Millisecond)
			total += minBacklog
		}
		mostReserved = max(mostReserved, full.reserved())
		emptyInbox()
	}

	// A row that has left the outbox cannot be sent again, so the counts are final afterwards.
	for _, s := range tenants {
		require.True(t, testwait.Poll(2*testwait.Limit, func() bool { return s.count("timers")+s.count("outbox") == 0 }))
	}
	for _, stop := range stops {
		stop()
	}
	late := punctual.sorted()
	worst := late[len(late)-1]
	t.Logf("%d messages on %d connections; late by %v in the median, and %v at most", total, mostReserved, late[len(late)/2], worst)
	assert.LessOrEqual(t, mostReserved, 4)
	assert.LessOrEqual(t, worst, 5*time.Second)
	require.Equal(t, total, len(late)+len(backlog.sorted()), "each message is sent once")
	allArrived := func() bool {
		emptyInbox()
		return len(ids) == total
	}
	require.True(t, testwait.Poll(5*testwait.Limit, allArrived), brokertest.LostOrEarly+"messages are missing")
	require.Equal(t, total, arrived, "each message arrives once")
}
