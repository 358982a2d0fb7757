package ladderui_test

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/integration/fixture"
	"github.com/rabbitladder/ladder/ops"
)

// A gateway stands in front of a page, as a login or a load balancer does.
type gateway struct {
	url     string
	handler atomic.Pointer[http.Handler]
}

func (s *site) newGateway() *gateway {
	g := new(gateway)
	g.use(s.server.Config.Handler.ServeHTTP)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		(*g.handler.Load()).ServeHTTP(w, r)
	}))
	s.Cleanup(server.Close)
	g.url = server.URL + "/admin/ladder/"
	return g
}

func (g *gateway) use(handler http.HandlerFunc) { g.handler.Store(new(http.Handler(handler))) }

// proxyAPI serves the page anew, with an operator whose management API calls before first.
func (s *site) proxyAPI(before func(*http.Request)) {
	s.Helper()
	api, err := url.Parse(brokertest.For(s).Broker.ManagementURL())
	require.NoError(s, err)
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: api.Scheme, Host: api.Host})
	proxy.ErrorHandler = func(http.ResponseWriter, *http.Request, error) {}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		before(r)
		proxy.ServeHTTP(w, r)
	}))
	s.Cleanup(server.Close)
	api.Host = server.Listener.Addr().String()
	operator, err := ops.New(ops.Config{Ladder: s.operator.Ladder(), Connection: fixture.Patient(s.url), ManagementURL: api.String()})
	require.NoError(s, err)
	s.Cleanup(operator.Close)
	s.serve(operator, nil)
}

// isForSurvey reports whether a request to the management API is one that a glance does not make.
func isForSurvey(r *http.Request) bool { return strings.HasPrefix(r.URL.Path, "/api/feature-flags") }

// holdInspections makes inspections wait, but not counts, until the caller calls release.
func (s *site) holdInspections() (release func()) {
	s.Helper()
	released := make(chan struct{})
	s.proxyAPI(func(r *http.Request) {
		if isForSurvey(r) {
			select {
			case <-released:
			case <-r.Context().Done():
			}
		}
	})
	return sync.OnceFunc(func() { close(released) })
}
