package main

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/postgrestest"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/timer"
	"github.com/rabbitladder/ladder/timer/timertest"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

func TestRun(t *testing.T) { //nolint:paralleltest // it redirects the log
	logged := brokertest.Logged(t)
	rabbit, database := brokertest.VHost(t), postgrestest.Private(t).URL()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	ended := make(chan error, 1)
	go func() { ended <- run(ctx, rabbit, database) }()
	logged.WaitFor(t, "gets a digest")

	pool, err := pgxpool.New(ctx, database)
	require.NoError(t, err)
	defer pool.Close()
	_, err = pool.Exec(ctx, `UPDATE ladder.recurring SET next = '2021-01-04T07:30Z' WHERE key = 'customer-42'`) // a long outage
	require.NoError(t, err)
	logged.WaitFor(t, "digest for customer-42")
	_, err = pool.Exec(ctx, `UPDATE ladder.recurring SET next = now() - interval '2 days' WHERE destination = 'bill'`)
	require.NoError(t, err)
	logged.WaitFor(t, "charged for")
	stop()
	require.NoError(t, <-ended)
}

// storeJobs does what a relay with relayConfig would do.
func storeJobs(t *testing.T, timers *timer.Timers) {
	t.Helper()
	_, err := timers.SyncSchedules(t.Context(), nil, relayConfig.JobPrefix, relayConfig.Jobs)
	require.NoError(t, err)
}

func TestDeletedJobEnds(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
		timers := timertest.New(t, b, timer.Config{})
		var runs []any
		b.Consume(ladder.ConsumerConfig{Queue: "all", Destinations: []string{"digest", "report"}}, func(_ context.Context, d *ladder.Delivery) error {
			runs = append(runs, d.Headers["recurring-key"])
			return nil
		})
		_, err := timers.Repeat(t.Context(), nil, timer.Recurring{Destination: "report", Key: "job:report", Cron: "@hourly"})
		require.NoError(t, err)
		require.NoError(t, subscribe(t.Context(), timers, nil, "customer-42"))
		storeJobs(t, timers)
		b.Advance(60 * time.Hour) // from Saturday to Monday
		require.Equal(t, []any{"job:staff", "job:staff", "customer-42"}, runs)
	})
}

func TestTheListLeavesBillingAlone(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	laddertest.Run(t, l, func(t *testing.T, b *laddertest.Broker) { //nolint:thelper // it is the test
		timers := timertest.New(t, b, timer.Config{})
		runs := map[any]int{}
		b.Consume(ladder.ConsumerConfig{Queue: "all", Destinations: []string{"digest", "bill"}}, func(_ context.Context, d *ladder.Delivery) error {
			runs[d.Headers["recurring-key"]]++
			return nil
		})
		require.NoError(t, startBilling(t.Context(), timers, nil))
		storeJobs(t, timers)
		b.Advance(time.Until(time.Date(2000, time.February, 1, 12, 0, 0, 0, time.UTC)))
		require.Equal(t, map[any]int{"job:staff": 31, "job:board": 1, "monthly": 1}, runs)
	})
}
