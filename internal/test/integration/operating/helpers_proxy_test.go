package operating_test

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/ops"
)

// A rewrite changes the management API's answer for a path, or refuses the request if the answer
// becomes nil. It simulates brokers that the tests do not have.
type rewrite struct {
	path   string
	change func(answer any) any
}

// doctored returns the URL of a proxy for the broker's management API that applies the rewrite
// while it is on.
func doctored(t *testing.T, broker *brokertest.Broker, r rewrite) (address string, on *atomic.Bool) {
	t.Helper()
	target, err := url.Parse(broker.ManagementURL())
	require.NoError(t, err)
	on = new(atomic.Bool)
	proxy := &httputil.ReverseProxy{
		Rewrite: func(p *httputil.ProxyRequest) {
			p.SetURL(&url.URL{Scheme: target.Scheme, Host: target.Host})
			p.Out.Header.Set("Accept-Encoding", "identity")
		},
		Transport: &http.Transport{DisableKeepAlives: true},
		ModifyResponse: func(response *http.Response) error {
			if !on.Load() || !strings.HasPrefix(response.Request.URL.Path, r.path) {
				return nil
			}
			text, err := io.ReadAll(response.Body)
			if err != nil {
				return err
			}
			var answer any
			if err := json.Unmarshal(text, &answer); err != nil {
				return err
			}
			answer = r.change(answer)
			if answer == nil {
				response.StatusCode = http.StatusUnauthorized
			}
			text, err = json.Marshal(answer)
			response.Body = io.NopCloser(bytes.NewReader(text))
			response.ContentLength = int64(len(text))
			response.Header.Del("Content-Length")
			return err
		},
	}
	server := httptest.NewServer(proxy)
	t.Cleanup(server.Close)
	through, err := url.Parse(server.URL)
	require.NoError(t, err)
	through.User = target.User
	return through.String(), on
}

// filtered returns the site with a management API whose requests pass a filter, or are refused.
// The filter can send a request to another host.
func (s *site) filtered(passes func(*http.Request) bool, change ...func(*ops.Config)) *site {
	s.Helper()
	api, err := url.Parse(s.broker.ManagementURL())
	require.NoError(s, err)
	target, transport := *api, &http.Transport{}
	proxy := &httputil.ReverseProxy{Transport: transport, Rewrite: func(*httputil.ProxyRequest) {}}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.URL.Scheme, r.URL.Host = target.Scheme, target.Host
		if passes(r) {
			proxy.ServeHTTP(w, r)
		} else {
			w.WriteHeader(http.StatusUnauthorized)
		}
	}))
	s.Cleanup(transport.CloseIdleConnections)
	s.Cleanup(server.Close)
	api.Scheme, api.Host = "http", server.Listener.Addr().String()
	return s.beside(s.ladder.Config(), append(change, func(c *ops.Config) { c.ManagementURL = api.String() })...)
}

// omitStatistics makes RabbitMQ answer as it does if it collects no statistics.
func omitStatistics(r *http.Request) bool {
	query := r.URL.Query()
	query.Set("disable_stats", "true")
	r.URL.RawQuery = query.Encode()
	return true
}

// through returns an operator for the site that connects through a proxy which breaks connections.
func (s *site) through(change ...func(*ops.Config)) (*ops.Operator, *brokertest.FaultProxy) {
	s.Helper()
	proxy, url := brokertest.Proxied(s, s.url)
	return s.newOperator(append(change, func(c *ops.Config) { c.Connection = fixture.ConnectionTo(url) })...), proxy
}
