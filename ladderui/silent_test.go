package ladderui_test

import (
	"net/http"
	"net/url"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/ops"
)

func TestFaultOverviewOfASilentBroker(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		amqp, api bool
		want      string
	}{
		"AMQP": {true, false, "the broker has not answered in time: not connected: amqp://"},
		"API":  {false, true, "management-unreachable"},
		"both": {true, true, "the management API has not answered either"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, nil)
			operator, err := ops.New(ops.Config{
				Ladder:        s.operator.Ladder(),
				Connection:    &ladder.Connection{URLs: []string{proxied(t, s.url, c.amqp)}},
				ManagementURL: proxied(t, brokertest.For(t).Broker.ManagementURL(), c.api),
			})
			require.NoError(t, err)
			t.Cleanup(operator.Close)
			s.serve(operator, nil)
			_, page := s.ask(http.MethodGet, "", nil)
			assert.Contains(t, page, c.want)
			assert.Contains(t, page, "this can take 15 seconds")
		})
	}
}

// proxied returns the URL of a new proxy for the target.
func proxied(t *testing.T, target string, isSilent bool) string {
	t.Helper()
	u, err := url.Parse(target)
	require.NoError(t, err)
	proxy, err := brokertest.NewFaultProxy(t.Context(), u.Host)
	require.NoError(t, err)
	t.Cleanup(func() { _ = proxy.Close() })
	if isSilent {
		proxy.StallBoth()
	}
	u.Host = proxy.Addr()
	return u.String()
}
