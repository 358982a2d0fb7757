package ops

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

func TestScopeNamesTheHoldingQueuesThatCanMatch(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	mail := l.HoldingQueue("mail")
	orders := l.HoldingQueue("ladder-exchange~shop~orders")
	require.NotEqual(t, mail, orders)
	plain := &Report{Destinations: []Destination{}}
	connected := &Report{Destinations: []Destination{}, Exchanges: []string{"shop.orders"}}

	assert.Equal(t, l.HoldingQueues(), Scope{}.holdingQueues(l, plain))
	assert.Empty(t, Scope{Destination: "mail", OnlyRetries: true}.holdingQueues(l, plain))
	assert.Equal(t, []string{mail}, Scope{Destination: "mail"}.holdingQueues(l, plain))
	assert.ElementsMatch(t, []string{mail, orders}, Scope{Destination: "mail"}.holdingQueues(l, connected))
	assert.Equal(t, []string{orders}, Scope{Destination: "mail", ToExchange: "shop.orders"}.holdingQueues(l, connected))
	assert.Equal(t, l.HoldingQueues(), Scope{Destination: "mail"}.holdingQueues(l, nil), "the exchanges are unknown")
}

func TestCountHolding(t *testing.T) {
	t.Parallel()
	since := time.Now()
	due := time.UnixMilli(4_000_000_000_001)
	held := func(name string, n int64, last time.Time) []management.Queue {
		return []management.Queue{{Name: name, Messages: &n, Delayed: &n, LastDelayed: new(last.UnixMilli())}}
	}
	empty := []management.Queue{{Name: "hold-0", Messages: new(int64)}}
	both := slices.Concat(held("hold-0", 3, due), held("hold-1", 4, due.Add(-time.Hour)), held("hold-2", 5, due))
	for name, c := range map[string]struct {
		first, later []management.Queue // the answers of the API
		dueSince     time.Time
		want         Result
		says         string
	}{
		"no queue":         {},
		"empty":            {first: empty, later: empty},
		"held":             {first: both, later: both, want: Result{Holding: 7, HoldingLastDue: due}, says: "7 messages there, and the last is due at " + time.Unix(4_000_000_001, 0).Format(time.RFC3339)},
		"held just before": {first: empty, later: held("hold-0", 3, due), want: Result{Holding: 3, HoldingLastDue: due}, says: "3 messages"},
		"due meanwhile":    {first: held("hold-0", 3, due), later: empty, want: Result{Holding: 3, HoldingLastDue: due}, says: "3 messages"},
		"gone before":      {first: held("hold-0", 3, since.Add(-time.Second)), later: empty},
		"due too early":    {first: both, later: both, dueSince: due.Add(time.Second)},
		"new queue":        {first: []management.Queue{{Name: "hold-0"}}, later: empty},
		"no statistics":    {first: empty, later: []management.Queue{{Name: "hold-0"}}, want: Result{HoldingUnknown: true}, says: "no statistics of hold-0"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var asked atomic.Bool
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				items := c.first
				if asked.Swap(true) {
					items = c.later
				}
				assert.NoError(t, json.NewEncoder(w).Encode(map[string]any{"items": items, "page_count": 1}))
			}))
			defer server.Close()
			api, err := management.New(management.Config{URL: server.URL, Timeout: time.Minute})
			require.NoError(t, err)
			defer api.Close()
			o := &Operator{client: broker.Client{Management: api, StatisticsWait: 500 * time.Millisecond}}

			var result Result
			count := o.countHolding(t.Context(), []string{"hold-0", "hold-1"}, time.Now(), c.dueSince)
			err = count.report(&result)
			assert.Equal(t, c.want, result)
			if c.says == "" {
				require.NoError(t, err)
				return
			}
			require.ErrorIs(t, err, ErrHolding)
			assert.ErrorContains(t, err, c.says)
		})
	}
}
