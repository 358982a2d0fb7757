package snapshot

import (
	"log/slog"
	"math"
	"net/http/httptest"
	"net/http/httptrace"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/policy"
)

func TestLowestLimitCounts(t *testing.T) {
	t.Parallel()
	limit := func(n float64) *policy.List {
		return policy.NewList("", []management.Policy{{ApplyTo: "queues", Definition: management.Definition{"delivery-limit": n}}}, "")
	}
	for _, c := range [][3]float64{{3, 5, 7}, {5, 3, 7}, {7, 5, 3}, {-1, 3, -1}, {3, -1, -1}} {
		s := &Snapshot{Policies: Policies{Regular: limit(c[0]), operator: limit(c[1])}}
		q := management.Queue{Type: "quorum", Arguments: management.Definition{"x-delivery-limit": c[2]}}
		assert.Equal(t, "3", broker.FormatValue(s.Setting(q, "delivery-limit")), c)
	}
}

func TestAPanicOfTheHTTPClientLeavesThePoliciesUnknown(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(nil)
	t.Cleanup(server.Close)
	api, err := management.New(management.Config{URL: server.URL})
	require.NoError(t, err)
	log := make(brokertest.Log, 10)
	client := &broker.Client{Management: api, VHost: "/", Logger: slog.New(slog.NewTextHandler(log, nil))}
	ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{GetConn: func(string) { panic("a bug") }})
	s := New()
	require.ErrorContains(t, ReadPolicies(ctx, client, s), "panicked")
	assert.False(t, s.Policies.Known())
	log.WaitFor(t, "OperatorPolicies")
}

func TestHugeLimitsStayHuge(t *testing.T) {
	t.Parallel()
	for _, huge := range []float64{math.MaxInt64, 1e20} {
		s := New()
		q := management.Queue{
			Arguments: management.Definition{"x-max-length": huge},
			Effective: management.Definition{"message-ttl": huge},
		}
		limit, _ := Integer(s.Setting(q, "max-length"))
		assert.Equal(t, int64(math.MaxInt64), limit)
		ttl, _ := s.TTL(q)
		assert.Greater(t, ttl, 290*365*day)
	}
}
