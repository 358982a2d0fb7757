package main

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/postgrestest"
	"github.com/rabbitladder/ladder/timer"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

func TestRun(t *testing.T) {
	t.Parallel()
	database := postgrestest.Private(t).URL()
	pool, err := pgxpool.New(t.Context(), database)
	require.NoError(t, err)
	defer pool.Close()
	timers, err := timer.New(timer.Config{})
	require.NoError(t, err)
	rabbit := brokertest.VHost(t)
	ctx, stop := context.WithTimeout(t.Context(), 2*time.Minute)
	defer stop()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{
		Connection: &ladder.Connection{URLs: []string{rabbit}}, Queue: "orders", Destinations: []string{"order.placed"}, Concurrency: 1,
	})
	require.NoError(t, err)
	orders, ended := make(chan string, 10), make(chan error, 2)
	go func() {
		ended <- consumer.Run(ctx, func(ctx context.Context, d *ladder.Delivery) error {
			return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
				first, err := timers.FirstTime(ctx, tx, d.Queue, d.MessageId) // a slow confirm can duplicate it
				if first {
					orders <- string(d.Body)
				}
				return err
			})
		})
	}()
	select {
	case <-consumer.Ready():
	case <-ctx.Done():
		require.Fail(t, "the consumer is not ready")
	}
	next := func() string {
		select {
		case order := <-orders:
			return order
		case <-ctx.Done():
			return "none"
		}
	}
	go func() { ended <- run(ctx, rabbit, database) }()
	require.Equal(t, `{"Number": 1}`, next())

	// The third order arrives, so the second one was not published.
	db := stdlib.OpenDBFromPool(pool)
	require.NoError(t, place(ctx, db, timers, 3, 1))
	require.NoError(t, db.Close())
	require.Equal(t, `{"Number": 3}`, next())
	stop()
	require.NoError(t, <-ended)
	require.NoError(t, <-ended)
	assert.Empty(t, orders)
	var numbers []int
	require.NoError(t, pool.QueryRow(t.Context(), `SELECT array_agg(number ORDER BY number) FROM orders`).Scan(&numbers))
	assert.Equal(t, []int{1, 3}, numbers)
}
