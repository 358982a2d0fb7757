package operating_test

import (
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// The twin has the same cluster name, node name, virtual host, users and ladder, and no statistics.
func TestFaultLongManagementAPIOfATwin(t *testing.T) {
	t.Parallel()
	ctx := fixture.Unhurried(t)
	s, other := newSite(t, brokertest.Controlled(t), fixture.Slow()), brokertest.Private(t)
	require.NoError(t, other.CreateVHost(ctx, s.vhost))
	twin := newSiteIn(t, other, other.URL(s.vhost), fixture.Slow())
	require.Equal(t, s.inspect().Broker.Cluster, twin.inspect().Broker.Cluster)
	err := other.Eval(ctx, "application:set_env(rabbitmq_management_agent, disable_metrics_collector, true).")
	require.NoError(t, err)
	for _, broker := range []*brokertest.Broker{s.broker, other} {
		require.NoError(t, broker.AddUser(ctx, "twin-reader", "secret", s.vhost, "^$", "^$", ".*"))
	}
	for _, address := range []string{s.url, s.broker.UserURL("twin-reader", "secret", s.vhost)} {
		_, err := twin.newOperator(func(c *ops.Config) { c.Connection = fixture.Patient(address) }).Survey(ctx)
		require.ErrorIs(t, err, ladder.ErrInvalidConfig)
		require.ErrorContains(t, err, "belongs to another broker")
	}
	// Short-lived clients make any broker show connections that come and go.
	var listings atomic.Int64
	busy, on := doctored(t, other, rewrite{"/api/connections", func(any) any {
		return []any{map[string]any{"name": fmt.Sprint("client ", listings.Add(1)), "vhost": s.vhost}}
	}})
	on.Store(true)
	_, err = s.newOperator(func(c *ops.Config) { c.ManagementURL = busy }).Survey(ctx)
	require.ErrorContains(t, err, "belongs to another broker")

	_, proxied := brokertest.Proxied(t, other.UserURL("twin-reader", "secret", s.vhost))
	report, err := twin.newOperator(func(c *ops.Config) { c.Connection = fixture.Patient(proxied) }).Survey(ctx)
	require.NoError(t, err)
	assert.NotEmpty(t, report.Destinations)
}

func TestManagementAPIThatShowsNoConnections(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	s := newSite(t, broker, fixture.Slow())
	for name, answer := range map[string]any{"refused": nil, "late": []any{}} {
		address, on := doctored(t, broker, rewrite{"/api/connections", func(any) any { return answer }})
		on.Store(true)
		o := s.newOperator(func(c *ops.Config) { c.ManagementURL = address })
		assert.NoError(t, o.Verify(testwait.Context(t), ops.Warning), name)
	}
}
