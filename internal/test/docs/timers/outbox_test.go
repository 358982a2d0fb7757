package timers

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/timer"
)

// place stores an order and its message, so that the database has both or neither.
func place(ctx context.Context, pool *pgxpool.Pool, timers *timer.Timers, order string, items int) error {
	return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
		if _, err := timers.Schedule(ctx, tx, timer.Timer{Destination: "order.placed", Body: []byte(order)}); err != nil {
			return err
		}
		_, err := tx.Exec(ctx, `INSERT INTO orders (id, items) VALUES ($1, $2)`, order, items)
		return err
	})
}

// The test of examples/timers/outbox follows such a message through a relay to its handler.
func TestOnlyACommittedOrderHasAMessage(t *testing.T) {
	t.Parallel()
	pool, timers := database(t, `CREATE TABLE orders (id text, items int CONSTRAINT filled CHECK (items > 0))`)
	require.NoError(t, place(t.Context(), pool, timers, "17", 3))
	require.ErrorContains(t, place(t.Context(), pool, timers, "18", 0), `"filled"`)

	assert.Equal(t, 1, number(t, pool, `SELECT count(*) FROM orders`))
	waiting, err := timers.Count(t.Context(), pool, "order.placed", "")
	require.NoError(t, err)
	assert.Equal(t, 1, waiting)
}
