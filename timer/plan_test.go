package timer_test

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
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

// In these tests, the outbox table is far larger than its statistics suggest.

const (
	// deadRows fill about 800 blocks.
	deadRows = 20_000
	// fewBlocks are enough to change a few rows by their keys.
	fewBlocks = 150
)

// An execution is PostgreSQL's report on one statement.
type execution struct {
	SQL  string    `json:"Query Text"`
	JIT  *struct{} `json:"JIT"` // nil unless the statement was compiled
	Plan struct {
		Hit  int `json:"Shared Hit Blocks"`
		Read int `json:"Shared Read Blocks"`

		Steps []struct {
			SkippedRows int `json:"Rows Removed by Filter"`
		} `json:"Plans"`
	} `json:"Plan"`
}

// An explainedSite records the statements of its pool.
type explainedSite struct {
	site
	mu         sync.Mutex
	executions []execution
}

// explained has one connection, so that repeated statements use their cached plans.
func (s *site) explained() *explainedSite {
	s.Helper()
	return s.explainedWith(1)
}

// explainedWith lowers the threshold for compiling to a hundredth, so that deadRows count as
// 2 million.
func (s *site) explainedWith(maxConns int32) *explainedSite {
	s.Helper()
	if s.ask(s.pool, `current_setting('is_superuser')`) != "on" {
		s.Skip("auto_explain needs a superuser")
	}
	e := &explainedSite{site: *s}
	config := s.pool.Config()
	config.MaxConns = maxConns
	config.ConnConfig.OnNotice = e.record
	config.AfterConnect = func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, `LOAD 'auto_explain'; SET auto_explain.log_min_duration = 0; SET auto_explain.log_level = notice;
			SET auto_explain.log_analyze = on; SET auto_explain.log_buffers = on; SET auto_explain.log_format = json;
			SET jit = on; SET jit_above_cost = 1000`)
		return err
	}
	var err error
	e.pool, err = pgxpool.NewWithConfig(s.Context(), config)
	require.NoError(s, err)
	s.Cleanup(e.pool.Close)
	return e
}

func (e *explainedSite) record(_ *pgconn.PgConn, notice *pgconn.Notice) {
	_, plan, _ := strings.Cut(notice.Message, "plan:")
	var reported execution
	assert.NoError(e, json.Unmarshal([]byte(plan), &reported))
	e.mu.Lock()
	defer e.mu.Unlock()
	e.executions = append(e.executions, reported)
}

// matching returns the executions whose statements contain all the given texts.
func (e *explainedSite) matching(texts ...string) []execution {
	e.mu.Lock()
	defer e.mu.Unlock()
	found := slices.Clone(e.executions)
	for _, text := range texts {
		found = slices.DeleteFunc(found, func(x execution) bool { return !strings.Contains(x.SQL, text) })
	}
	return found
}

// assertCheap waits for a statement that contains the texts, and checks its executions so far.
func (e *explainedSite) assertCheap(texts ...string) {
	e.Helper()
	require.Eventually(e, func() bool { return len(e.matching(texts...)) > 0 }, testwait.Limit, 10*time.Millisecond, "%q", texts)
	for _, x := range e.matching(texts...) {
		assert.Less(e, x.Plan.Hit+x.Plan.Read, fewBlocks, "blocks of %q", texts)
		assert.Nil(e, x.JIT, "%q was compiled", texts)
	}
}

func (s *site) fillOutbox(rows, bodyBytes int) {
	s.Helper()
	s.run(fmt.Sprintf(`INSERT INTO ladder.outbox SELECT 'mail', gen_random_uuid(), now(), gen_random_uuid(), '', '{}',
		repeat('x', %d)::bytea, now() - i * interval '1 ms' FROM generate_series(1, %d) AS i`, bodyBytes, rows))
}

// addDeadRows imitates messages that pass the outbox table during a backup.
func (s *site) addDeadRows(bodyBytes int) {
	s.Helper()
	s.run(`ALTER TABLE ladder.outbox SET (autovacuum_enabled = off)`)
	s.open(`SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT 1`)
	s.fillOutbox(deadRows, bodyBytes)
	s.run(`DELETE FROM ladder.outbox`)
}

// analyzeOutbox takes the statistics while the given number of messages is being sent.
func (s *site) analyzeOutbox(inFlight int) {
	s.Helper()
	s.fillOutbox(inFlight, 0)
	s.run(`ANALYZE ladder.outbox`)
	s.run(`DELETE FROM ladder.outbox`)
}

// scheduleEachKind calls ScheduleMany so often that PostgreSQL can cache its plan.
func (s *site) scheduleEachKind() {
	s.Helper()
	for range 7 {
		s.scheduleMany([]timer.Timer{
			{Destination: "mail"},
			{Destination: "mail", Key: "replaced"},
			{Destination: "mail", Key: "kept", IfAbsent: true},
		})
	}
}

func TestScheduleManyIsCheapAfterABacklog(t *testing.T) {
	t.Parallel()
	for _, bodyBytes := range []int{0, 200} { // without bodies, the table is hardly larger than its index
		t.Run(fmt.Sprint(bodyBytes, " bytes"), func(t *testing.T) {
			t.Parallel()
			s := newSite(t)
			s.addDeadRows(bodyBytes)
			explained := s.explained()
			for _, inFlight := range []int{0, 2, 3, 10, 100} {
				s.analyzeOutbox(inFlight)
				explained.scheduleEachKind()
			}
			explained.assertCheap("json_to_recordset")
		})
	}
}

func TestScheduleManyIsCheapWhenTheOutboxOutgrowsItsPlan(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.run(`ALTER TABLE ladder.outbox SET (autovacuum_enabled = off)`)
	s.analyzeOutbox(0)
	explained := s.explained()
	explained.scheduleEachKind()
	s.fillOutbox(deadRows, 200)
	explained.scheduleEachKind()
	explained.assertCheap("json_to_recordset")
}

func TestScheduleManyFindsAnUnsendableTimerByItsKey(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.addDeadRows(200)
	explained := s.explained()
	for _, inFlight := range []int{0, 10} {
		s.analyzeOutbox(inFlight)
		s.unsendable("a", 1)
		require.True(t, explained.scheduleMany(keyed(time.Hour, "a"))[0].Replaced)
	}
	explained.assertCheap("json_to_recordset")
}

// usePrefix makes each call with a prefix so often that PostgreSQL can cache its plan.
func (s *site) usePrefix(prefix string) {
	s.Helper()
	for range 7 {
		s.scheduleMany(keyed(time.Hour, prefix, prefix+"a"))
		n, err := s.timers.Count(s.Context(), s.pool, "mail", prefix)
		require.NoError(s, err)
		require.Equal(s, 2, n)
		_, err = s.timers.Resend(s.Context(), s.pool, "mail", prefix)
		require.NoError(s, err)
		require.Equal(s, timer.Changes{Changed: 2}, s.moveAll(prefix, time.Minute))
		require.Equal(s, timer.Changes{Changed: 2}, s.cancelAll(prefix))
	}
}

// The dead keys are UUIDs, so these prefixes select none of them, and stand before most of them.
func TestCallsWithAPrefixReadNoOtherDeadKeys(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.addDeadRows(200)
	explained := s.explained()
	for _, inFlight := range []int{0, 10} {
		s.analyzeOutbox(inFlight)
		for _, prefix := range []string{"0:", "0\x7f", "0×"} {
			explained.usePrefix(prefix)
		}
	}
	explained.assertCheap("starts_with")
}

// On a busy machine, a statement can run into the relay's timeout. So the relay has a connection
// for each of its loops, and each awaited statement comes again.
func TestFaultRelayFindsItsRowsByTheirKeys(t *testing.T) {
	t.Parallel()
	for _, inFlight := range []int{0, 2} {
		t.Run(fmt.Sprint(inFlight, " in flight"), func(t *testing.T) {
			t.Parallel()
			s, url := newSite(t), brokertest.VHost(t)
			s.addDeadRows(200)
			s.analyzeOutbox(inFlight)
			for _, key := range []string{"a", "b"} { // one row alone is too cheap to be compiled
				s.schedule(timer.Timer{Destination: timer.ToExchange("missing", ""), Key: key})
				s.repeat(timer.Recurring{Destination: "slow", Key: key, Cron: "@every 20s"})
			}
			s.run(`UPDATE ladder.recurring SET next = now()`)
			explained := s.explainedWith(s.pool.Config().MaxConns)
			logger := slog.New(slog.NewTextHandler(t.Output(), nil))
			explained.relay(pacedPublisher(t, url, ".slow", 6*time.Second), timer.RelayConfig{Logger: logger})
			for _, statement := range []string{"FOR UPDATE", "DELETE FROM", "SET error", "SET retry_at", "SELECT destination, key, message_id"} {
				explained.assertCheap(statement, "unnest($1")
			}
		})
	}
}

// A trigger makes the deletion as slow as it is on an overloaded database.
func TestFaultRelayLogsThatItCannotRecordAConfirm(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.run(`CREATE TABLE ladder.gate ();
		CREATE FUNCTION ladder.wait() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM FROM ladder.gate; RETURN NULL; END';
		CREATE TRIGGER slow BEFORE DELETE ON ladder.outbox EXECUTE FUNCTION ladder.wait()`)
	s.schedule(timer.Timer{Destination: "mail"})
	s.open(`LOCK ladder.gate`)
	logged := make(brokertest.Log, 100)
	s.relay(newPublisher(t, brokertest.VHost(t)), timer.RelayConfig{Logger: slog.New(slog.NewTextHandler(logged, nil))})
	line := logged.WaitFor(t, "may be sent again")
	require.Contains(t, line, "level=WARN")
	require.Contains(t, line, "messages=1")
	require.Contains(t, line, "10s")
}

// The statistics know of no old record, so the index on "seen" looks cheaper than the ctids.
func TestPruningReadsOnlyItsBatch(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.run(`ALTER TABLE ladder.handled SET (autovacuum_enabled = off);
		INSERT INTO ladder.handled SELECT 'recent', i, now() FROM generate_series(1, 20000) AS i;
		ANALYZE ladder.handled;
		INSERT INTO ladder.handled SELECT 'old', i, now() - interval '31 days' FROM generate_series(1, 11000) AS i`)
	explained := s.explained()
	_, err := timer.PruneHandled(t.Context(), s.timers, explained.pool)
	require.NoError(t, err)
	pruned := explained.matching("DELETE FROM", ".handled")
	require.Len(t, pruned, 1)
	for _, step := range pruned[0].Plan.Steps {
		require.Zero(t, step.SkippedRows)
	}
}
