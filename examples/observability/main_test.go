package main

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

func TestMain(m *testing.M) { brokertest.Main(m) }

// metricsOf returns the sum of each metric's series, and the number of messages by outcome. For a
// histogram it is the count.
func metricsOf(t *testing.T, url string) (sums, outcomes map[string]float64) {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, http.NoBody)
	require.NoError(t, err)
	request.Close = true // no connection outlives the test
	response, err := http.DefaultClient.Do(request)
	require.NoError(t, err)
	text, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
	require.Equal(t, http.StatusOK, response.StatusCode, "%s", text)
	sums, outcomes = map[string]float64{}, map[string]float64{}
	for _, sample := range regexp.MustCompile(`(?m)^((?:ladder|messaging)_\w+)\{(.*)\} (\S+)$`).FindAllStringSubmatch(string(text), -1) {
		if strings.HasSuffix(sample[1], "_bucket") || strings.HasSuffix(sample[1], "_sum") {
			continue
		}
		value, err := strconv.ParseFloat(sample[3], 64)
		require.NoError(t, err)
		sums[strings.TrimSuffix(sample[1], "_count")] += value
		if outcome := regexp.MustCompile(`ladder_outcome="(\w+)"`).FindStringSubmatch(sample[2]); outcome != nil {
			outcomes[outcome[1]] += value
		}
	}
	return sums, outcomes
}

// TestEndpointGivesWhatIsDocumented runs the example at a higher speed, and compares its metrics
// with docs/reference/metrics.md.
func TestEndpointGivesWhatIsDocumented(t *testing.T) {
	t.Parallel()
	env := brokertest.For(t)
	var spans bytes.Buffer
	s := service{url: brokertest.VHost(t), managementURL: env.Broker.ManagementURL(), every: 20 * time.Millisecond, delay: 200 * time.Millisecond, traces: &spans}
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	ctx, stop := context.WithCancel(t.Context())
	var failure error
	ended := make(chan struct{})
	go func() { defer close(ended); failure = s.run(ctx, listener) }()
	defer func() { stop(); <-ended }()

	// The first collection starts an inspection, and the next one is 30 seconds later. So there
	// must be findings before.
	api, err := management.New(management.Config{URL: s.managementURL})
	require.NoError(t, err)
	defer api.Close()
	uri, err := amqp.ParseURI(s.url)
	require.NoError(t, err)
	deadline := time.Now().Add(2 * time.Minute)
	for parked, told := false, 0; !parked || told < 13; time.Sleep(500 * time.Millisecond) {
		require.True(t, time.Now().Before(deadline), "nothing is parked, or the broker does not tell")
		queues, err := api.Queues(t.Context(), uri.Vhost, "^reminders")
		require.NoError(t, err)
		told = 0
		for _, q := range queues {
			if q.DeadLettering != nil {
				told++
			}
			parked = parked || strings.HasSuffix(q.Name, ".parking") && q.Ready != nil && *q.Ready > 0
		}
	}

	document, err := os.ReadFile("../../docs/reference/metrics.md")
	require.NoError(t, err)
	var documented []string
	for _, row := range regexp.MustCompile("(?m)^\\| `([a-z_]+)` \\|").FindAllSubmatch(document, -1) {
		// The example has neither classic queues nor keys, which these two metrics need.
		if name := string(row[1]); name != "ladder_level_oldest_age_seconds" && name != "ladder_held_keys" {
			documented = append(documented, name)
		}
	}
	slices.Sort(documented)
	require.Greater(t, len(documented), 15)
	var metrics, outcomes map[string]float64
	var names []string
	for !slices.Equal(documented, names) || outcomes["failed"] == 0 || outcomes["retried"] == 0 {
		if !time.Now().Before(deadline) {
			require.Equal(t, documented, names)
			require.Fail(t, "no failures or retries", "%v", outcomes)
		}
		metrics, outcomes = metricsOf(t, "http://"+listener.Addr().String())
		names = names[:0]
		for name := range metrics {
			names = append(names, name)
		}
		slices.Sort(names)
		time.Sleep(50 * time.Millisecond)
	}
	assert.InDelta(t, 2, metrics["ladder_connections"], 0)
	assert.Positive(t, metrics["ladder_findings"])

	stop()
	<-ended
	require.NoError(t, failure)
	requireLinks(t, &spans)
	assert.Contains(t, otel.GetTextMapPropagator().Fields(), "baggage")
}

// requireLinks checks that attempts are linked to publishes.
func requireLinks(t *testing.T, spans io.Reader) {
	t.Helper()
	type context struct{ TraceID, SpanID string }
	published, handled := map[context]bool{}, []context{}
	for d := json.NewDecoder(spans); ; {
		var span struct {
			Name        string
			SpanContext context
			Links       []struct{ SpanContext context }
		}
		err := d.Decode(&span)
		if err == io.EOF {
			break
		}
		require.NoError(t, err)
		if strings.HasPrefix(span.Name, "publish ") {
			published[span.SpanContext] = true
			continue
		}
		require.Equal(t, "process reminders", span.Name)
		require.Len(t, span.Links, 1)
		handled = append(handled, span.Links[0].SpanContext)
	}
	// Some can be missing: the exporter drops spans if there are too many.
	require.True(t, slices.ContainsFunc(handled, func(link context) bool { return published[link] }))
}
