package main

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/postgrestest"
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
	require.Contains(t, logged.WaitFor(t, "digest for"), "customer-42, due 04 Jan 21 07:30 UTC")
	_, err = pool.Exec(ctx, `UPDATE ladder.recurring SET next = now() - interval '2 days' WHERE key = 'job:bill'`)
	require.NoError(t, err)
	logged.WaitFor(t, "charged for")
	stop()
	require.NoError(t, <-ended)
}
