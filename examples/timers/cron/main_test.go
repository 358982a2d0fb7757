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
	_, err = pool.Exec(ctx, `UPDATE ladder.recurring SET next = '2021-01-04T07:30Z'`) // a long outage
	require.NoError(t, err)
	require.Contains(t, logged.WaitFor(t, "digest for"), "customer-42, due Mon, 04 Jan 2021 08:30:00 CET")
	stop()
	require.NoError(t, <-ended)
}
