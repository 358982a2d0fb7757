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
