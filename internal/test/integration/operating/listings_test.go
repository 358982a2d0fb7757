package operating_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// The broker is private, because bindings are listed only on a small broker.
func TestFaultListingsShowWhatSingleRequestsShow(t *testing.T) {
	t.Parallel()
	s := newSite(t, brokertest.Private(t), fixture.Slow())
	kinds := []amqp.Table{
		{"x-queue-type": "classic", "x-dead-letter-exchange": "amq.topic"},
		{"x-queue-type": "quorum", "x-dead-letter-exchange": "missing"},
		{"x-queue-type": "classic", "x-max-length-bytes": int64(1), "x-overflow": "reject-publish"},
	}
	for i := range 27 {
		name := fmt.Sprintf("many-%02d (Ü+)", i)
		objects := ops.ConsumerObjects{Queue: name, Destinations: []string{fmt.Sprint("job-", i)}, Arguments: kinds[i%len(kinds)]}
		require.NoError(t, s.operator.Declare(fixture.Unhurried(t), objects))
		s.do(func(ch *amqp.Channel) error { return ch.QueueBind(name, "order.*", "amq.topic", false, nil) })
		s.publish("", name, amqp.Publishing{Body: []byte("x")})
		s.publish("", ladder.FailedQueue(name), amqp.Publishing{})
	}
	s.putPolicy("short", "^many-1.*\\)$", 0, map[string]any{"message-ttl": 3_600_000})

	api, err := url.Parse(s.broker.ManagementURL())
	require.NoError(t, err)
	var refusedBindings, refusedQueues atomic.Bool
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: api.Scheme, Host: api.Host})
	forward.Transport = &http.Transport{DisableKeepAlives: true}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case strings.HasPrefix(r.URL.Path, "/api/bindings/"):
			refusedBindings.Store(true)
			w.WriteHeader(http.StatusInternalServerError)
		case strings.Contains(r.FormValue("name"), "many-") && !r.URL.Query().Has("disable_stats"):
			refusedQueues.Store(true)
			w.WriteHeader(http.StatusInternalServerError)
		default:
			forward.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(server.Close)
	api.Host = server.Listener.Addr().String()
	singly := s.newOperator(func(c *ops.Config) { c.ManagementURL = api.String() })

	survey := func(o *ops.Operator) *ops.Report {
		report, err := o.Survey(testwait.Context(t))
		require.NoError(t, err)
		return &ops.Report{
			Findings:     report.Findings,
			Notes:        report.Notes,
			Unseen:       report.Unseen,
			Queues:       report.Queues,
			FailedQueues: report.FailedQueues,
			Destinations: report.Destinations,
		}
	}
	var want, got *ops.Report
	testwait.Poll(testwait.Limit, func() bool { // until the statistics have settled
		want, got = survey(singly), survey(s.operator)
		hasStatistics := !slices.ContainsFunc(want.Queues, func(q ops.ConsumerQueue) bool { return q.Ready == nil })
		return hasStatistics && assert.ObjectsAreEqual(want, got)
	})
	assert.Equal(t, want, got)
	assert.Len(t, got.Queues, 27+1)
	assert.Contains(t, fmt.Sprint(got.Findings, got.Notes), "amq.topic")
	assert.True(t, refusedBindings.Load())
	assert.True(t, refusedQueues.Load())

	var aboutRoutes atomic.Int64
	survey(s.filtered(func(r *http.Request) bool {
		if strings.Contains(r.URL.Path, ".level-switching") || strings.Contains(r.URL.Path, ".buffer") {
			aboutRoutes.Add(1)
		}
		return true
	}).operator)
	assert.Zero(t, aboutRoutes.Load(), "requests about a single splitter or input")
}
