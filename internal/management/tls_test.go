package management_test

import (
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

func TestAPanicOfATLSCallbackFailsOneRequest(t *testing.T) {
	t.Parallel()
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write([]byte("[]"))
	}))
	server.TLS = &tls.Config{ClientAuth: tls.RequestClientCert}
	server.StartTLS()
	t.Cleanup(server.Close)
	for name, setCallback := range map[string]func(*tls.Config, func() error){
		"GetClientCertificate": func(c *tls.Config, call func() error) {
			c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return new(tls.Certificate), call() }
		},
		"VerifyPeerCertificate": func(c *tls.Config, call func() error) {
			c.VerifyPeerCertificate = func([][]byte, [][]*x509.Certificate) error { return call() }
		},
		"VerifyConnection": func(c *tls.Config, call func() error) {
			c.VerifyConnection = func(tls.ConnectionState) error { return call() }
		},
	} {
		config := &tls.Config{RootCAs: x509.NewCertPool()}
		config.RootCAs.AddCert(server.Certificate())
		var calls atomic.Int64
		setCallback(config, func() error {
			if calls.Add(1) == 1 {
				panic("a bug")
			}
			return nil
		})
		var log strings.Builder
		c, err := management.New(management.Config{URL: server.URL, TLS: config, Logger: slog.New(slog.NewTextHandler(&log, nil))})
		require.NoError(t, err)
		t.Cleanup(c.Close)

		_, err = c.Policies(testwait.Context(t), "/")
		require.ErrorContains(t, err, "a TLS callback panicked", name)
		assert.Contains(t, log.String(), t.Name(), name)
		_, err = c.Policies(testwait.Context(t), "/")
		require.NoError(t, err, name)
	}
}
