package timer_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

// requireTCPToLinux skips the test if the server can't set TCP's timeouts.
func (s *site) requireTCPToLinux() {
	s.Helper()
	if s.ask(s.pool, `version() LIKE '%linux%' AND inet_server_addr() IS NOT NULL`) != "true" {
		s.Skip("PostgreSQL does not run on Linux, or uses a Unix socket")
	}
}

// The relay sets the timeouts even if the server does not tell its system.
func TestTCPTimeoutsApplyOnlyToTheRelaysTransactions(t *testing.T) {
	t.Parallel()
	const timeouts = `concat_ws(' ', current_setting('tcp_user_timeout'), current_setting('tcp_keepalives_idle'), current_setting('tcp_keepalives_interval'))`
	s, user := newSiteWithUser(t)
	s.requireTCPToLinux()
	s.run(hideVersion)
	before := s.ask(s.pool, timeouts)
	s.run(`CREATE TABLE ladder.seen (operation text, timeouts text);
		GRANT INSERT ON ladder.seen TO PUBLIC;
		CREATE FUNCTION ladder.note() RETURNS trigger LANGUAGE plpgsql AS $$
		BEGIN INSERT INTO ladder.seen VALUES (TG_OP, ` + timeouts + `); RETURN NULL; END $$;
		CREATE TRIGGER note AFTER INSERT OR DELETE ON ladder.outbox FOR EACH ROW EXECUTE FUNCTION ladder.note()`)
	s.schedule(timer.Timer{Destination: "mail"})
	s.repeat(timer.Recurring{Key: "yearly", Cron: "@yearly"})
	s.run(`UPDATE ladder.recurring SET next = now()`)

	url := brokertest.VHost(t)
	inbox := newMailbox(t, url)
	stop := user.relay(newPublisher(t, url), timer.RelayConfig{})
	inbox.wait(t, 2)
	stop()

	require.Equal(t, 2, s.count(`seen WHERE operation = 'INSERT'`))
	require.Equal(t, "20000 10 5", s.ask(s.pool, `SELECT string_agg(DISTINCT timeouts, ', ') FROM ladder.seen`))
	idle := user.pool.AcquireAllIdle(t.Context())
	require.NotEmpty(t, idle)
	for _, conn := range idle {
		t.Cleanup(conn.Release)
		require.Equal(t, before, s.ask(conn, timeouts))
	}
}

// A freezer is a tracer that stops reading when the answer to a claim of overdue timers begins.
type freezer struct {
	frozen atomic.Bool
	thawed <-chan struct{}
}

func (*freezer) TraceQueryStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceQueryStartData) context.Context {
	return ctx
}
func (*freezer) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}
func (*freezer) TraceBatchEnd(context.Context, *pgx.Conn, pgx.TraceBatchEndData) {}

func (f *freezer) TraceBatchStart(ctx context.Context, _ *pgx.Conn, data pgx.TraceBatchStartData) context.Context {
	claimsOverdue := strings.Contains(data.Batch.QueuedQueries[1].SQL, "due <= now() - interval")
	return context.WithValue(ctx, f, claimsOverdue)
}

func (f *freezer) TraceBatchQuery(ctx context.Context, _ *pgx.Conn, _ pgx.TraceBatchQueryData) {
	if ctx.Value(f) == true {
		f.frozen.Store(true)
		<-f.thawed
	}
}

// The bodies exceed the sockets' buffers, so the server can't finish the claim.
func TestFaultLongARelayFreezesDuringAClaim(t *testing.T) {
	t.Parallel()
	b := newBacklog(t, 1, 500, 60_000)
	b.requireTCPToLinux()
	b.run(`UPDATE ladder.timers SET due = due - interval '1 min'`)

	tracer := &freezer{thawed: t.Context().Done()}
	config := b.pool.Config()
	config.ConnConfig.Tracer = tracer
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	freezing := *b.site
	freezing.pool = pool
	freezing.relay(newPublisher(t, b.url), timer.RelayConfig{})
	b.await(tracer.frozen.Load, "the tracer has not recognized the claim")
	b.await(func() bool { return b.count(`timers WHERE xmax <> '0'`) == b.total }, "the claim has locked nothing")

	const last = "0:1"
	verdict, err := b.timers.Cancel(testwait.Context(t), b.pool, "mail", last)
	require.NoError(t, err)
	require.Equal(t, timer.Cancelled, verdict)
	b.total--

	stop := b.relay(newPublisher(t, b.url), timer.RelayConfig{})
	b.awaitEmpty()
	stop()
	b.requireOnceAndInOrder()
}
