package timer_test

import (
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/timer"
)

// commit stores messages in one transaction: the first with Schedule in a savepoint, the last with
// Schedule, and the others with ScheduleMany.
func (s *site) commit(all []timer.Timer) {
	s.Helper()
	ctx := s.Context()
	require.NoError(s, pgx.BeginFunc(ctx, s.pool, func(tx pgx.Tx) error {
		require.NoError(s, pgx.BeginFunc(ctx, tx, func(savepoint pgx.Tx) error {
			_, err := s.timers.Schedule(ctx, savepoint, all[0])
			return err
		}))
		_, err := s.timers.ScheduleMany(ctx, tx, all[1:len(all)-1])
		require.NoError(s, err)
		_, err = s.timers.Schedule(ctx, tx, all[len(all)-1])
		return err
	}))
}

// Three relays compete for a backlog of several batches, and then for new messages. A part of the
// backlog is older than ten seconds, or becomes so.
func TestOutboxKeepsTheOrderOfATransaction(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	url := brokertest.VHost(t)
	deliveries, err := bindQueue(t, url).Consume("mail", "", true, false, false, false, nil)
	require.NoError(t, err)
	var transactions, total int
	store := func(sizes ...int) {
		for _, n := range sizes {
			s.commit(numbered(transactions, n))
			transactions, total = transactions+1, total+n
		}
	}
	age := func(by time.Duration) {
		_, err := s.pool.Exec(t.Context(), `UPDATE `+s.schema+`.timers SET due = due - $1::interval`, by)
		require.NoError(t, err)
	}
	store(3, 300, 300, 2, 40)
	age(time.Minute)
	store(3, 500, 7, 200)
	age(9 * time.Second)
	store(300, 3, 300)
	for range 3 {
		s.relay(newPublisher(t, url), timer.RelayConfig{})
	}
	for range 30 {
		store(3)
	}

	next := map[string]int{} // by transaction
	for range total {
		select {
		case d := <-deliveries:
			require.Equal(t, strconv.Itoa(next[d.ContentType]), string(d.Body), "transaction %s", d.ContentType)
			next[d.ContentType]++
		case <-time.After(testwait.Limit):
			t.Fatal(brokertest.LostOrEarly + "messages are missing")
		}
	}
}

func TestOneClaimKeepsTheOrderOfItsTransactions(t *testing.T) {
	t.Parallel()
	b := newBacklog(t, 0, 0, 0)
	for transaction := range slices.Chunk(numbered(0, 300), 3) {
		b.total += len(b.scheduleMany(transaction))
	}
	b.run(`UPDATE ladder.timers SET due = due - interval '1 h'`) // so that one loop claims them all
	stop := b.relay(newPublisher(t, b.url), timer.RelayConfig{})
	b.awaitEmpty()
	stop()
	b.requireOnceAndInOrder()
}

// The first transaction is invalid, and the time runs out for most others.
func TestFaultEachTransactionOfAClaimHasItsOwnOutcome(t *testing.T) {
	t.Parallel()
	b := newBacklog(t, 50, 9, 0)
	b.run(`UPDATE ladder.timers SET due = due - interval '1 h';
		UPDATE ladder.timers SET content_type = repeat('x', 300) WHERE key LIKE '0:%'`)
	stop := b.relay(pacedPublisher(t, b.url, ".mail", time.Second/20), timer.RelayConfig{})
	b.await(func() bool { return b.count("outbox") > 0 }, "nothing is claimed")
	stop()
	require.Equal(t, 9, b.count(`outbox WHERE error IS NOT NULL`))
	givenBack := `outbox WHERE error IS NULL AND attempts = 1 AND retry_at <= now()`
	require.Greater(t, b.count(givenBack), 100)
	require.Equal(t, "true", b.ask(b.pool, `SELECT count(DISTINCT retry_at) > 10 FROM ladder.`+givenBack), "groups must not merge")
	require.Equal(t, "true", b.ask(b.pool, `SELECT count(DISTINCT (due, retry_at)) = count(DISTINCT due) FROM ladder.`+givenBack), "groups must not split")
}

// Only the messages without a delay share a due time, and only the first 500 of a transaction.
func TestATransactionsDueTimeIsNotShared(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	conn, err := s.pool.Acquire(t.Context())
	require.NoError(t, err)
	defer conn.Release()
	var all []timer.Scheduled
	require.NoError(t, pgx.BeginFunc(t.Context(), conn, func(tx pgx.Tx) error {
		first, err := s.timers.Schedule(t.Context(), tx, timer.Timer{Destination: "mail"})
		require.NoError(t, err)
		timers := numbered(0, 501)
		timers[0].Delay = time.Hour
		all, err = s.timers.ScheduleMany(t.Context(), tx, timers)
		require.NoError(t, err)
		require.Greater(t, all[0].Due.Sub(first.Due), time.Hour, "a delay counts from its own call")
		require.WithinDuration(t, first.Due, all[499].Due, 0)
		require.True(t, all[500].Due.After(first.Due))
		return nil
	}))
	next, err := s.timers.Schedule(t.Context(), conn, timer.Timer{Destination: "mail"})
	require.NoError(t, err)
	require.True(t, next.Due.After(all[500].Due), "the next transaction of the connection starts anew")
}

// Open transactions cancel the first message of one transaction, and the second of another.
func TestALockedMessageHoldsUpOnlyItsTransaction(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	url := brokertest.VHost(t)
	inbox := newMailbox(t, url)
	held, passing := numbered(0, 500), numbered(1, 3)
	s.commit(held)
	s.commit(passing)
	tx, err := s.pool.Begin(t.Context())
	require.NoError(t, err)
	defer tx.Rollback(t.Context()) //nolint:errcheck // if the test fails
	for _, key := range []string{held[0].Key, passing[1].Key} {
		_, err := s.timers.Cancel(t.Context(), tx, "mail", key)
		require.NoError(t, err)
	}
	s.relay(newPublisher(t, url), timer.RelayConfig{})
	for _, a := range inbox.wait(t, 2) {
		require.Equal(t, "1", a.ContentType)
	}
	require.NoError(t, tx.Commit(t.Context()))
	require.Len(t, inbox.wait(t, 501), 501)
}

// Otherwise all messages that are moved to one instant would be one group, and each claim would
// have to search it.
func TestMovedMessagesLeaveTheirGroup(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	url := brokertest.VHost(t)
	inbox := newMailbox(t, url)
	moved, at := numbered(0, 3), time.Now()
	s.commit(moved)
	for _, m := range moved {
		_, err := s.timers.Move(t.Context(), s.pool, "mail", m.Key, at)
		require.NoError(t, err)
	}
	tx, err := s.pool.Begin(t.Context())
	require.NoError(t, err)
	defer tx.Rollback(t.Context()) //nolint:errcheck // it only holds the lock
	_, err = s.timers.Cancel(t.Context(), tx, "mail", moved[0].Key)
	require.NoError(t, err)
	s.relay(newPublisher(t, url), timer.RelayConfig{})
	require.Len(t, inbox.wait(t, 2), 2)
}

// Transactions that begin their groups in the same microsecond share one, which can exceed a batch.
func TestAGroupLargerThanABatchIsSent(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	url := brokertest.VHost(t)
	inbox := newMailbox(t, url)
	s.commit(numbered(0, 300))
	s.commit(numbered(1, 300))
	_, err := s.pool.Exec(t.Context(), `UPDATE `+s.schema+`.timers
		SET due = date_trunc('second', now()), message_id = overlay(message_id::text PLACING '000000' FROM 31)::uuid`)
	require.NoError(t, err)
	s.relay(newPublisher(t, url), timer.RelayConfig{})
	require.Len(t, inbox.wait(t, 600), 600)
}

// A relay that starts gives all unsendable messages one retry time, so they look like one group.
func TestAClaimDoesNotReadAllRetries(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.run(`INSERT INTO ladder.outbox SELECT 'mail', i::text, date_trunc('second', now()), '00000000-0000-8000-8000-000000000000', '', '{}', '', now()
		FROM generate_series(1, 20000) AS i`)
	tx := s.openTx()
	claimed, err := tx.Exec(t.Context(), timer.ClaimRetriesSQL(s.timers))
	require.NoError(t, err)
	require.EqualValues(t, 500, claimed.RowsAffected())
	read, err := strconv.Atoi(s.ask(tx, `SELECT (seq_tup_read + idx_tup_fetch)::text FROM pg_stat_xact_user_tables WHERE relid = 'ladder.outbox'::regclass`))
	require.NoError(t, err)
	require.Less(t, read, 5000)
}

type sentCounter struct {
	timer.NopObserver
	sent atomic.Int64
}

func (c *sentCounter) TimerSent(string, time.Duration) { c.sent.Add(1) }

func cpuTime(tb testing.TB) time.Duration {
	tb.Helper()
	var usage syscall.Rusage
	require.NoError(tb, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// BenchmarkOutbox measures how fast a relay sends a backlog, by the size of the transactions.
// Compare with the timers that have a delay, and so no order. Descending keys put a group's first
// message last in the table. Use -benchtime 10000x.
func BenchmarkOutbox(b *testing.B) {
	for _, c := range []struct {
		size       int
		delay      time.Duration
		descending bool
	}{{500, time.Microsecond, false}, {1, 0, false}, {3, 0, false}, {500, 0, false}, {500, 0, true}} {
		b.Run(fmt.Sprintf("size=%d/delay=%v/descending=%t", c.size, c.delay, c.descending), func(b *testing.B) {
			s := newSite(b)
			url := brokertest.VHost(b)
			bindQueue(b, url)
			publisher := newPublisher(b, url)
			require.NoError(b, publisher.Ping(b.Context()))
			for left := b.N; left > 0; left -= c.size {
				all := make([]timer.Timer, min(left, c.size))
				for i := range all {
					all[i] = timer.Timer{Destination: "mail", Delay: c.delay, Body: make([]byte, 100)}
					if c.descending {
						all[i].Key = fmt.Sprintf("%09d", left-i)
					}
				}
				_, err := s.timers.ScheduleMany(b.Context(), s.pool, all)
				require.NoError(b, err)
			}
			counter, before := new(sentCounter), cpuTime(b)
			b.ResetTimer()
			s.relay(publisher, timer.RelayConfig{Observer: counter})
			require.Eventually(b, func() bool { return counter.sent.Load() >= int64(b.N) }, testwait.Limit, 5*time.Millisecond)
			b.StopTimer()
			b.ReportMetric(float64(cpuTime(b)-before)/float64(b.N), "cpu-ns/op")
		})
	}
}
