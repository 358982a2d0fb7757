package timer_test

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/timer"
)

// With an order's number alone as the id, its cancellation would be a duplicate of its payment.
func TestTheSuggestedIdIncludesTheDestination(t *testing.T) {
	t.Parallel()
	timers, err := timer.New(timer.Config{})
	require.NoError(t, err)
	_, err = timers.FirstTime(t.Context(), nil, "orders", "")
	require.ErrorIs(t, err, ladder.ErrInvalidMessage)
	require.ErrorContains(t, err, "destination")
	require.ErrorContains(t, err, `"order.paid:17"`)
}

// An id that only the retries had would let a duplicate take effect a second time.
func TestEachAttemptWithoutAMessageIdIsRefused(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	url := brokertest.VHost(t)
	answers := make(chan error, 3)
	consume(t, url, func(ctx context.Context, d *ladder.Delivery) error {
		err := pgx.BeginFunc(ctx, s.pool, func(tx pgx.Tx) error {
			_, err := s.timers.FirstTime(ctx, tx, d.Queue, d.MessageId)
			return err
		})
		answers <- err
		if d.Attempt == cap(answers) {
			return nil
		}
		return err
	})
	conn, err := amqp.Dial(url)
	require.NoError(t, err)
	defer conn.Close() //nolint:errcheck // the test is over
	ch, err := conn.Channel()
	require.NoError(t, err)
	require.NoError(t, ch.PublishWithContext(t.Context(), "", "mailer", false, false, amqp.Publishing{Body: []byte("order 42")}))
	for range cap(answers) {
		require.ErrorContains(t, <-answers, "an id from its body")
	}
	require.Zero(t, s.count("handled"))
}

func TestFirstTimeBehindAProxyThatSplitsReads(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	standby := s.laggingStandby()
	_, err := s.timers.FirstTime(t.Context(), splittingProxy{primary: s.pool, standby: standby}, "mailer", "1")
	require.ErrorIs(t, err, timer.ErrNoTransaction)
	for _, want := range []bool{true, false} {
		var first bool
		require.NoError(t, pgx.BeginFunc(t.Context(), s.pool, func(tx pgx.Tx) (err error) {
			first, err = s.timers.FirstTime(t.Context(), splittingProxy{primary: tx, standby: standby}, "mailer", "1")
			return err
		}))
		require.Equal(t, want, first)
	}
	require.Equal(t, 1, s.count("handled"))
}

func TestFirstTimeNeedsOnlyTheRightToInsert(t *testing.T) {
	t.Parallel()
	for _, right := range []string{"INSERT", "INSERT (queue, message_id)"} {
		s := newSite(t).asUser(`GRANT USAGE ON SCHEMA ladder TO shop`, `GRANT `+right+` ON ladder.handled TO shop`)
		for _, want := range []bool{true, false} {
			first, err := s.firstTimeIn(pgx.ReadWrite)
			require.NoError(t, err, right)
			require.Equal(t, want, first, right)
		}
	}
}

func TestFirstTimeSaysWhyItCannotRecord(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	_, err := s.firstTimeIn(pgx.ReadOnly)
	require.ErrorContains(t, err, "read-only transaction (SQLSTATE 25006)")

	s.run(`DROP TABLE ladder.handled`)
	_, err = s.firstTimeIn(pgx.ReadWrite)
	require.ErrorContains(t, err, "call Migrate")
}

// A restore adds the key last. A duplicate in the table would make that step fail.
func TestFirstTimeIsUnavailableWhileTheKeyIsMissing(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.run(`ALTER TABLE ladder.handled DROP CONSTRAINT handled_pkey`)
	tx := s.openTx()
	first, err := s.timers.FirstTime(t.Context(), tx, "mailer", "1")
	require.False(t, first)
	require.ErrorContains(t, err, s.inSchema(`table "ladder".handled has no primary key`))
	_, isUnavailable := ladder.AsUnavailable(err)
	require.True(t, isUnavailable, "a long restore must fail no message")
	require.Error(t, tx.Commit(t.Context()), "a handler that ignores the error must commit nothing")
	require.Zero(t, s.count("handled"))

	s.run(`CREATE UNIQUE INDEX ON ladder.handled (message_id, queue)`) // as good as the primary key
	for _, want := range []bool{true, false} {
		first, err := s.firstTimeIn(pgx.ReadWrite)
		require.NoError(t, err)
		require.Equal(t, want, first)
	}
}

// The record's second copy conflicts with the first, which the statement's snapshot does not show.
func TestFirstTimeWorksAtEachIsolationLevel(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for _, level := range []pgx.TxIsoLevel{pgx.ReadCommitted, pgx.RepeatableRead, pgx.Serializable} {
		for _, want := range []bool{true, false} {
			require.NoError(t, pgx.BeginTxFunc(t.Context(), s.pool, pgx.TxOptions{IsoLevel: level}, func(tx pgx.Tx) error {
				first, err := s.timers.FirstTime(t.Context(), tx, "mailer", string(level))
				require.Equal(t, want, first, level)
				return err
			}))
		}
	}
	require.Equal(t, 3, s.count("handled"))
}

// firstTimeIn calls FirstTime in a new transaction, always for the same message.
func (s *site) firstTimeIn(mode pgx.TxAccessMode) (first bool, err error) {
	err = pgx.BeginTxFunc(s.Context(), s.pool, pgx.TxOptions{AccessMode: mode}, func(tx pgx.Tx) (err error) {
		first, err = s.timers.FirstTime(s.Context(), tx, "mailer", "1")
		return err
	})
	return first, err
}
