package main

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

func TestRun(t *testing.T) { //nolint:paralleltest // it takes the program's log
	app := newDemo("")
	defer app.server.Close()
	logged, broker := brokertest.Logged(t), brokertest.VHost(t)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	ended := make(chan error, 1)
	go func() { ended <- run(ctx, broker, app) }()
	logged.WaitFor(t, `"steady" accepted`)
	logged.WaitFor(t, `"troubled" accepted`)
	stop()
	require.NoError(t, <-ended)
}
