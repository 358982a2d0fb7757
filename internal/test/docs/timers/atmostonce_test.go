package timers

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// docs: begin

// errRefused means that the provider has certainly done nothing, as after the status 429.
var errRefused = errors.New("the provider has refused")

func atMostOnce(pool *pgxpool.Pool, send ladder.Handler) ladder.Handler {
	return func(ctx context.Context, d *ladder.Delivery) error {
		id := d.MessageId
		inserted, err := pool.Exec(ctx, `INSERT INTO sends (id) VALUES ($1) ON CONFLICT DO NOTHING`, id)
		if err != nil {
			return err
		}
		if inserted.RowsAffected() == 0 {
			var done bool
			if err := pool.QueryRow(ctx, `SELECT done FROM sends WHERE id = $1`, id).Scan(&done); err != nil || done {
				return err
			}
			return ladder.Permanent(errors.New("may have been sent"))
		}
		switch err = send(ctx, d); {
		case errors.Is(err, errRefused):
			_, deleteErr := pool.Exec(ctx, `DELETE FROM sends WHERE id = $1`, id)
			return errors.Join(err, deleteErr)
		case err != nil:
			return ladder.Permanent(fmt.Errorf("may have been sent: %w", err))
		}
		_, err = pool.Exec(ctx, `UPDATE sends SET done = true WHERE id = $1`, id)
		return err
	}
}

// docs: end

// sendsTable creates the cookbook's table.
func sendsTable(t *testing.T) *pgxpool.Pool {
	t.Helper()
	cookbook, err := os.ReadFile("../../../../docs/cookbook.md")
	require.NoError(t, err)
	create := regexp.MustCompile(`CREATE TABLE sends .*`).Find(cookbook)
	require.NotNil(t, create)
	pool, _ := database(t, string(create))
	return pool
}

// requireInDoubt checks that a handler's result sends its message to the failed queue at once.
func requireInDoubt(t *testing.T, err error) {
	t.Helper()
	require.ErrorContains(t, err, "may have been sent")
	require.IsType(t, ladder.Permanent(err), err) //nolint:testifylint // ErrorAs needs an exported type
}

func TestDuplicatesAreSentOnce(t *testing.T) {
	t.Parallel()
	var sent atomic.Int64
	handle := atMostOnce(sendsTable(t), func(context.Context, *ladder.Delivery) error {
		sent.Add(1)
		return nil
	})
	var duplicates sync.WaitGroup
	for range 4 {
		duplicates.Go(func() {
			if err := handle(t.Context(), delivery("a", "")); err != nil {
				assert.ErrorContains(t, err, "may have been sent")
			}
		})
	}
	duplicates.Wait()
	require.NoError(t, handle(t.Context(), delivery("a", "")))
	require.ErrorContains(t, handle(t.Context(), delivery("", "")), "check constraint")
	assert.EqualValues(t, 1, sent.Load())
}

func TestSendInDoubtIsRepeatedOnlyByAnOperator(t *testing.T) {
	t.Parallel()
	for name, firstCall := range map[string]func() error{
		"timeout": func() error { return ladder.Unavailable(context.DeadlineExceeded) },
		"crash":   func() error { panic("the process dies") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			pool := sendsTable(t)
			calls := 0
			handle := ladder.Recover(atMostOnce(pool, func(context.Context, *ladder.Delivery) error {
				calls++
				if calls == 1 {
					return firstCall()
				}
				return nil
			}))
			err := handle(t.Context(), delivery("a", ""))
			require.Error(t, err)
			_, holdsBack := ladder.AsUnavailable(err)
			assert.False(t, holdsBack)
			requireInDoubt(t, handle(t.Context(), delivery("a", "")))
			assert.Equal(t, 1, calls)

			_, err = pool.Exec(t.Context(), `DELETE FROM sends WHERE id = 'a'`)
			require.NoError(t, err)
			require.NoError(t, handle(t.Context(), delivery("a", "")))
			assert.Equal(t, 2, calls)
		})
	}
}

func TestRefusedSendIsRetried(t *testing.T) {
	t.Parallel()
	calls := 0
	handle := atMostOnce(sendsTable(t), func(context.Context, *ladder.Delivery) error {
		calls++
		if calls == 1 {
			return ladder.Unavailable(errRefused)
		}
		return nil
	})
	_, holdsBack := ladder.AsUnavailable(handle(t.Context(), delivery("a", "")))
	assert.True(t, holdsBack)
	require.NoError(t, handle(t.Context(), delivery("a", "")))
	assert.Equal(t, 2, calls)
}
