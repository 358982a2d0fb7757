package main

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

func TestRun(t *testing.T) { //nolint:paralleltest // it takes the program's log
	urls, stopEndpoints := builtIn()
	defer stopEndpoints()
	logged, broker := brokertest.Logged(t), brokertest.VHost(t)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	ended := make(chan error, 1)
	go func() { ended <- run(ctx, broker, urls) }()
	logged.WaitFor(t, "flaky goes down")
	logged.WaitFor(t, "flaky asks for a pause")
	logged.WaitFor(t, "flaky has accepted 12 events")
	stop()
	require.NoError(t, <-ended)
}
