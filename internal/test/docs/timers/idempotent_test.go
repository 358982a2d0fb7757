package timers

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/timer"
)

// ship stores one shipment for each order. The column order_id is the table's primary key.
func ship(pool *pgxpool.Pool) ladder.Handler {
	return func(ctx context.Context, d *ladder.Delivery) error {
		_, err := pool.Exec(ctx, `INSERT INTO shipments (order_id) VALUES ($1) ON CONFLICT DO NOTHING`, string(d.Body))
		return err
	}
}

// refund pays an order back. pay sends the key to the payment API, which ignores a repeated key.
func refund(pay func(ctx context.Context, order, idempotencyKey string) error) ladder.Handler {
	return func(ctx context.Context, d *ladder.Delivery) error {
		order := string(d.Body)
		return pay(ctx, order, "refund:"+order)
	}
}

// reward gives a customer ten points for each message.
func reward(pool *pgxpool.Pool, timers *timer.Timers) ladder.Handler {
	return func(ctx context.Context, d *ladder.Delivery) error {
		return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
			if first, err := timers.FirstTime(ctx, tx, d.Queue, d.MessageId); err != nil || !first {
				return err // nil for a duplicate, which is then acknowledged
			}
			_, err := tx.Exec(ctx, `UPDATE customers SET points = points + 10 WHERE name = $1`, string(d.Body))
			return err
		})
	}
}

func delivery(id, body string) *ladder.Delivery {
	d := &ladder.Delivery{Queue: "orders"}
	d.MessageId, d.Body = id, []byte(body)
	return d
}

func TestAnOrderIsShippedOnce(t *testing.T) {
	t.Parallel()
	pool, _ := database(t, `CREATE TABLE shipments (order_id text PRIMARY KEY)`)
	for _, order := range []string{"17", "17", "18"} {
		require.NoError(t, ship(pool)(t.Context(), delivery("", order)))
	}
	assert.Equal(t, 2, number(t, pool, `SELECT count(*) FROM shipments`))
}

func TestADuplicateHasTheSameIdempotencyKey(t *testing.T) {
	t.Parallel()
	inMemory(t, func(t *testing.T, b *laddertest.Broker, _ *timer.Timers) {
		t.Helper()
		var keys []string
		b.Consume(ladder.ConsumerConfig{Queue: "refunds"}, refund(func(_ context.Context, _, key string) error {
			keys = append(keys, key)
			return nil
		}))
		b.LoseAcks(1)
		b.Enqueue("refunds", amqp.Publishing{Body: []byte("17")})
		b.Enqueue("refunds", amqp.Publishing{Body: []byte("18")})
		b.Drain()
		assert.ElementsMatch(t, []string{"refund:17", "refund:17", "refund:18"}, keys)
	})
}

func TestEachMessageIsRewardedOnce(t *testing.T) {
	t.Parallel()
	pool, timers := database(t, `CREATE TABLE customers (name text, points int CONSTRAINT low CHECK (points < 20));
		INSERT INTO customers VALUES ('ann', 0)`)
	handle := reward(pool, timers)
	require.NoError(t, handle(t.Context(), delivery("a", "ann")))
	require.NoError(t, handle(t.Context(), delivery("a", "ann")))
	assert.Equal(t, 10, number(t, pool, `SELECT points FROM customers`))

	// A failed attempt leaves no record, so its retry does the work.
	require.ErrorContains(t, handle(t.Context(), delivery("b", "ann")), `"low"`)
	_, err := pool.Exec(t.Context(), `ALTER TABLE customers DROP CONSTRAINT low`)
	require.NoError(t, err)
	require.NoError(t, handle(t.Context(), delivery("b", "ann")))
	require.Error(t, handle(t.Context(), delivery("", "ann")), "the message has no identifier")
	assert.Equal(t, 20, number(t, pool, `SELECT points FROM customers`))
}
