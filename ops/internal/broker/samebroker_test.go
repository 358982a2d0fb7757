package broker_test

import (
	"context"
	"log/slog"
	"net"
	"net/http/httptest"
	"net/http/httptrace"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func TestAPanicOfTheHTTPClientFailsTheCheckOfTheCluster(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(nil)
	t.Cleanup(server.Close)
	api, err := management.New(management.Config{URL: server.URL})
	require.NoError(t, err)
	log := make(brokertest.Log, 10)
	c := newFakeBroker(0).client(t)
	c.Logger = slog.New(slog.NewTextHandler(log, nil))
	c.Session.DialTimeout = 2 * testwait.Limit
	c.Session.Dial = func(ctx context.Context, _, _ string) (net.Conn, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	ctx := httptrace.WithClientTrace(testwait.Context(t), &httptrace.ClientTrace{GetConn: func(string) { panic("a bug") }})
	require.ErrorContains(t, c.RequireSameCluster(ctx, api), "panicked")
	require.NoError(t, ctx.Err(), "the panic stops the dial")
	assert.Contains(t, log.WaitFor(t, "a bug"), "samebroker_test.go", "the stack")
}
