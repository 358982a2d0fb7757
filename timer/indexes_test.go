package timer_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

// work returns how many rows and index searches the calls of f need, with fresh statistics.
func (s *site) work(f func(pgx.Tx)) int {
	s.Helper()
	s.run(`ANALYZE ladder.timers, ladder.outbox, ladder.recurring`)
	tx := s.open(`SET LOCAL max_parallel_workers_per_gather = 0`)
	count := func() (n int) {
		const query = `SELECT sum(seq_tup_read + coalesce(idx_tup_fetch + idx_scan, 0))::bigint FROM pg_stat_xact_user_tables WHERE schemaname = $1`
		require.NoError(s, tx.QueryRow(s.Context(), query, s.schema).Scan(&n))
		return n
	}
	before := count()
	f(tx)
	work := count() - before
	require.NoError(s, tx.Rollback(s.Context()))
	return work
}

func (s *site) missingIndexes() []string {
	s.Helper()
	statements, err := inside.Of(s.timers).MissingIndexes(s.Context(), s.timers, s.pool)
	require.NoError(s, err)
	return statements
}

func TestPagingThroughOneInstantReadsEachTimerOnce(t *testing.T) {
	t.Parallel()
	const count = 5000
	s := newSite(t)
	all := keyed(0, numberedKeys("customer:", count)...)
	nine := time.Now().Add(time.Hour)
	for i := range all {
		all[i].At = nine
	}
	s.scheduleMany(all)
	for _, filter := range []timer.Filter{{}, {Destination: "mail"}, {Destination: "mail", Prefix: "customer:", Since: nine}} {
		listed := 0
		work := s.work(func(tx pgx.Tx) {
			for options := (timer.DueOptions{}); ; {
				page, err := s.timers.ListDue(t.Context(), tx, filter, options)
				require.NoError(t, err)
				if len(page) == 0 {
					return
				}
				listed += len(page)
				options.After = page[len(page)-1]
			}
		})
		require.Equal(t, count, listed)
		require.Less(t, work, 3*count, "%+v", filter)
	}
}

// An index scan that begins too early fetches no more rows, but reads more blocks.
func TestLastPageOfOneInstantReadsNoEarlierPages(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.run(`INSERT INTO ladder.timers SELECT 'mail', 'customer:' || lpad(i::text, 200, '0'), '2100-01-01Z', gen_random_uuid(), '', '{}', ''
		FROM generate_series(1, 10000) AS i; ANALYZE ladder.timers`)
	after := timer.DueEntry{
		Destination: "mail",
		Key:         fmt.Sprintf("customer:%0200d", 9900),
		Due:         time.Date(2100, time.January, 1, 0, 0, 0, 0, time.UTC),
	}
	explained := s.explained()
	for _, filter := range []timer.Filter{{}, {Prefix: "customer:"}, {Destination: "mail"}, {Destination: "mail", Prefix: "customer:", Since: after.Due}} {
		for range 7 { // PostgreSQL can cache a plan after five calls
			page, err := s.timers.ListDue(t.Context(), explained.pool, filter, timer.DueOptions{After: after, Limit: 10})
			require.NoError(t, err)
			require.Equal(t, after.Key, page[0].Key)
		}
	}
	explained.assertCheap("stored_due")
}

// tenants returns a schedule for each tenant, with the tenant's own routing key.
func tenants(n int) (all []timer.Recurring) {
	for i := range n {
		all = append(all, jobs(fmt.Sprintf("%s tenant-%d:digest", timer.ToExchange("events", fmt.Sprint(i)), i))...)
	}
	return all
}

func TestSyncingOneTenantVisitsNoOthers(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	all := tenants(3000)
	s.sync(s.pool, "tenant-", all)
	work := s.work(func(tx pgx.Tx) {
		for range 10 { // PostgreSQL caches a plan after five calls
			s.sync(tx, "tenant-7:", all[7:8])
		}
	})
	require.Less(t, work, 300)
}

func TestSyncNeedsNoIndex(t *testing.T) {
	s := newSiteOfVersion3(t)
	s.sync(s.pool, "job:", jobs("a job:1", "b job:2", "c job:3"))
	require.Equal(t, "[] [{a job:1} {c job:3}]", s.sync(s.pool, "job:", jobs("b job:2")))
	require.Zero(t, s.status())
}

func TestUpgradeIndexesSmallTablesBesideABackup(t *testing.T) {
	s := newSiteOfVersion3(t)
	require.Empty(t, s.missingIndexes(), "Migrate will build them")
	s.open(`SELECT FROM ladder.timers, ladder.recurring`)
	require.NoError(t, s.timers.Migrate(testwait.Context(t), s.pool))
	s.requireVersion(len(timer.ThisRelease()))
	require.Empty(t, s.missingIndexes())
}

func TestUpgradeLeavesTheIndexOfALargeTableToAnOperator(t *testing.T) {
	s := newSiteOfVersion3(t)
	s.run(`INSERT INTO ladder.timers SELECT 'mail', i, now(), gen_random_uuid(), '', '{}', repeat('x', 1500)::bytea FROM generate_series(1, 6000) AS i`)
	writer := s.open(`LOCK ladder.timers IN ROW EXCLUSIVE MODE`)
	require.NoError(t, s.timers.Migrate(testwait.Context(t), s.pool), "it neither waits for a writer nor blocks one")
	require.NoError(t, writer.Rollback(t.Context()))
	create := fmt.Sprintf(`CREATE INDEX CONCURRENTLY timers_due_name ON %q.timers (due, destination, key);`, s.schema)
	require.Equal(t, []string{create}, s.missingIndexes())
}

func TestUpgradeLeavesTheIndexOfABusyTableToAnOperator(t *testing.T) {
	eachUpgrade(t, func(s *site, upgrade func(timer.Release) error) {
		writer := s.open(`LOCK ladder.timers IN ROW EXCLUSIVE MODE`)
		require.NoError(s, upgrade(timer.ThisRelease()))
		s.requireVersion(len(timer.ThisRelease()))
		require.NoError(s, writer.Commit(s.Context()))
		create := fmt.Sprintf(`CREATE INDEX CONCURRENTLY timers_due_name ON %q.timers (due, destination, key);`, s.schema)
		require.Equal(s, []string{create}, s.missingIndexes(), "the idle table has its index")
	})
}

func TestUpgradeThatLeavesAnIndexOutBlocksNoWriterUntilItsCommit(t *testing.T) {
	s := newSiteOfVersion3(t)
	s.open(`LOCK ladder.timers IN ROW EXCLUSIVE MODE`)
	tx := s.open(`SET LOCAL lock_timeout = '7s'`)
	require.NoError(t, s.timers.Migrate(testwait.Context(t), tx))
	s.run(`BEGIN; LOCK ladder.timers IN ROW EXCLUSIVE MODE NOWAIT; COMMIT`)
	require.Equal(t, "7s", s.ask(tx, `current_setting('lock_timeout')`))
	require.NoError(t, tx.Commit(t.Context()))
	s.requireVersion(len(timer.ThisRelease()))
}

// A concurrent build waits for all transactions of its database, so the test has its own.
func TestPrintedStatementsBuildAndRepairAnIndex(t *testing.T) {
	t.Parallel()
	s := newSiteAt(t, newDatabase(t, "UTF8"))
	for _, damage := range []string{
		`DROP INDEX ladder.timers_due_name, ladder.recurring_key`,
		`UPDATE pg_index SET indisvalid = false WHERE indexrelid = 'ladder.recurring_key'::regclass`,
	} {
		s.run(damage)
		statements := s.missingIndexes()
		require.NotEmpty(t, statements, damage)
		for _, statement := range statements {
			s.run(statement)
		}
		require.Empty(t, s.missingIndexes(), damage)
	}
}
