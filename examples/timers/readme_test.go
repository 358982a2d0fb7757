package main

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/patience"
	"github.com/rabbitladder/ladder/internal/test/postgrestest"
	"github.com/rabbitladder/ladder/timer"
)

func setUp(ctx context.Context, pool *pgxpool.Pool, publisher *ladder.Publisher, consumer *ladder.Consumer, handle ladder.Handler) error {
	// docs: begin
	timers, err := timer.New(timer.Config{})
	if err != nil {
		return err
	}
	relay, err := timers.NewRelay(pool, publisher, timer.RelayConfig{})
	if err != nil {
		return err
	}
	if err := timers.Migrate(ctx, pool); err != nil {
		return err
	}
	reminder := timer.Timer{Destination: "trial.reminder", Key: "ann", Delay: 72 * time.Hour, Body: []byte("ann")}
	if _, err := timers.Schedule(ctx, pool, reminder); err != nil {
		return err
	}
	return ladder.Run(ctx, publisher, consumer.With(handle), ladder.Task(relay.Run))
	// docs: end
}

// TestSetUp runs the first code of docs/timers.md, and moves its timer to the present.
func TestSetUp(t *testing.T) {
	t.Parallel()
	ctx, stop := context.WithTimeout(t.Context(), 3*patience.Limit)
	defer stop()
	pool, err := pgxpool.New(ctx, postgrestest.Private(t).URL())
	require.NoError(t, err)
	defer pool.Close()
	timers, err := timer.New(timer.Config{})
	require.NoError(t, err)
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	rabbit := &ladder.Connection{URLs: []string{brokertest.VHost(t)}}
	publisher, err := ladder.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
	require.NoError(t, err)
	consumer, err := ladder.NewConsumer(l, ladder.ConsumerConfig{Connection: rabbit, Queue: "mailer", Destinations: []string{"trial.reminder"}})
	require.NoError(t, err)

	var got string
	ended := make(chan error, 1)
	go func() {
		defer stop()
		ended <- setUp(ctx, pool, publisher, consumer, func(_ context.Context, d *ladder.Delivery) error {
			got = string(d.Body)
			stop()
			return nil
		})
	}()
	select {
	case <-consumer.Ready():
		verdict, err := timers.Move(t.Context(), pool, "trial.reminder", "ann", time.Now())
		require.NoError(t, err)
		require.Equal(t, timer.Moved, verdict)
	case <-ctx.Done():
	}
	require.NoError(t, <-ended)
	require.Equal(t, "ann", got)
}
