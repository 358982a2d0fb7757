package operating_test

import (
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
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

func TestFindsVersionsWithFaults(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	var version string
	address, on := doctored(t, broker, rewrite{"/api/overview", func(answer any) any {
		overview, _ := answer.(map[string]any)
		overview["rabbitmq_version"] = version
		return overview
	}})
	s := newSite(t, broker, fixture.Slow(), func(c *ops.Config) { c.ManagementURL = address })
	s.healthy()
	severities := map[string]ops.Severity{
		"3.9.29": ops.Error, "3.10.0": "", "3.12.14": "", "3.13.0": ops.Error, "3.13.2": ops.Error, "3.13.3": "", "3.13.7-rc.1": "", "4.0.5": "", "4.2.9": "",
		"4.3.0": ops.Warning, "4.3.2": ops.Warning, "4.3.3": "", "4.4.0": "", "5.0": "", "unknown": "",
	}
	for version = range severities {
		on.Store(true)
		report := s.inspect()
		on.Store(false)
		assert.Equal(t, version, report.Broker.Version)
		if severities[version] == "" {
			assert.Empty(t, report.Findings, version)
			continue
		}
		require.Len(t, report.Findings, 1, version)
		assert.Equal(t, ops.BrokerVersion, report.Findings[0].Code)
		assert.Equal(t, severities[version], report.Findings[0].Severity, version)
	}
	s.healthy()
}

func TestFindsFeatureFlagsThatAreOff(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	address, on := doctored(t, broker, rewrite{"/api/feature-flags", func(any) any {
		return []map[string]string{{"name": "quorum_queue", "state": "enabled"}, {"name": "stream_queue", "state": "disabled"}}
	}})
	s := newSite(t, broker, fixture.Slow(), func(c *ops.Config) { c.ManagementURL = address })
	s.healthy()
	on.Store(true)
	found := s.finds(ops.FeatureFlagOff, "feature flag stream_queue")
	assert.Equal(t, ops.Error, found.Severity)
	assert.Len(t, s.inspect().Findings, 1)
	on.Store(false)
	s.healthy()
}

// Statistics can show messages that have long left a dead-letter worker. An inspection then asks
// again, and reports the newer number.
func TestInspectReportsItsLastSample(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	level := fixture.MustLadder(t, fixture.Slow()).Level(1)
	var asked atomic.Bool
	address, on := doctored(t, broker, rewrite{"/api/queues/", func(answer any) any {
		if queue, _ := answer.(map[string]any); queue["name"] == level {
			held := 5
			if asked.Swap(true) {
				held = 0
			}
			queue["messages"], queue["messages_dlx"] = held, held
		}
		return answer
	}})
	s := newSite(t, broker, fixture.Slow(), func(c *ops.Config) { c.ManagementURL = address })
	on.Store(true)
	report := s.inspect()
	require.True(t, asked.Load())
	assert.Zero(t, report.Waiting)
	assert.Equal(t, new(int64(0)), report.Levels[1].DeadLettering)
}

// The API of another broker does not know this ladder, and shows it as empty.
func TestManagementAPIOfAnotherBroker(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	address, on := doctored(t, broker, rewrite{"/api/overview", func(answer any) any {
		answer.(map[string]any)["cluster_name"] = "another"
		return answer
	}})
	on.Store(true)
	s := newSite(t, broker, fixture.Slow(), func(c *ops.Config) { c.ManagementURL = address })
	other := s.newOperator(func(c *ops.Config) { c.Ladder = fixture.MustLadder(t, fixture.Slow(fixture.Named("other"))) })
	for name, operation := range map[string]func() error{
		"Inspect":      func() error { _, err := s.operator.Inspect(testwait.Context(t)); return err },
		"Remove":       func() error { return s.operator.Remove(testwait.Context(t)) },
		"ReplayParked": func() error { _, err := s.operator.ReplayParked(testwait.Context(t), nil, nil); return err },
		"Move":         func() error { _, err := other.Move(testwait.Context(t), s.operator, nil); return err },
	} {
		err := operation()
		require.ErrorIs(t, err, ladder.ErrInvalidConfig, name)
		assert.ErrorContains(t, err, `cluster "another"`, name)
		assert.NotContains(t, err.Error(), "guest:", name)
	}
	on.Store(false)
	s.healthy()
}

// Two clusters can have the same name, such as the default name in a container, and the same
// ladder.
func TestManagementAPIOfABrokerWithTheSameName(t *testing.T) {
	t.Parallel()
	broker := brokertest.For(t).Broker
	s, other := newSite(t, broker, fixture.Slow()), newSite(t, broker, fixture.Slow())
	target, err := url.Parse(broker.ManagementURL())
	require.NoError(t, err)
	proxy := httptest.NewServer(&httputil.ReverseProxy{Rewrite: func(p *httputil.ProxyRequest) {
		p.SetURL(&url.URL{Scheme: target.Scheme, Host: target.Host})
		p.Out.URL.Path, p.Out.URL.RawPath = strings.Replace(p.In.URL.Path, s.vhost, other.vhost, 1), ""
	}})
	t.Cleanup(proxy.Close)
	address, err := url.Parse(proxy.URL)
	require.NoError(t, err)
	address.User = target.User
	wrong := s.newOperator(func(c *ops.Config) { c.ManagementURL = address.String() })
	err = wrong.Remove(testwait.Context(t))
	require.ErrorIs(t, err, ladder.ErrInvalidConfig)
	require.ErrorContains(t, err, "belongs to another broker")
	s.healthy()
}
