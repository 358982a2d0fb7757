package session

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type faultyMechanism struct{ fault func() }

func (faultyMechanism) Mechanism() string { return "PLAIN" }

func (m faultyMechanism) Response() string {
	m.fault()
	return ""
}

// A faultyCache gets its tickets after the handshake, on the goroutine that reads the connection.
type faultyCache struct{ fault func() }

func (faultyCache) Get(string) (*tls.ClientSessionState, bool) { return nil, false }
func (c faultyCache) Put(string, *tls.ClientSessionState)      { c.fault() }

// Each case calls fault() in a function of the user that runs while a connection opens.
func TestCallbackThatHangsOrPanicsFailsOneAttempt(t *testing.T) {
	t.Parallel()
	web := httptest.NewTLSServer(nil) // only for its certificate
	web.Close()
	inSASL := func(config *Config, fault func()) {
		config.SASL = func(context.Context) ([]amqp.Authentication, error) { fault(); return nil, nil }
	}
	inTLS := func(config *Config, fault func()) {
		config.TLS.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { fault(); return new(tls.Certificate), nil }
	}
	inMechanism := func(config *Config, fault func()) {
		config.SASL = func(context.Context) ([]amqp.Authentication, error) {
			return []amqp.Authentication{faultyMechanism{fault: fault}}, nil
		}
	}
	inSessionCache := func(config *Config, fault func()) { config.TLS.ClientSessionCache = faultyCache{fault} }
	bug := func() { panic("a bug") }
	hang := func() { time.Sleep(time.Hour) }
	for name, c := range map[string]struct {
		install func(*Config, func())
		fault   func()
		warning string
	}{
		"SASL hangs":             {inSASL, hang, "Connection.SASL: context deadline exceeded"},
		"SASL panics":            {inSASL, bug, "Connection.SASL: panic: a bug"},
		"TLS hangs":              {inTLS, hang, "context deadline exceeded"},
		"TLS panics":             {inTLS, bug, "panic: a bug.*goroutine"},
		"a mechanism panics":     {inMechanism, bug, "panic: a bug.*goroutine"},
		"a session cache panics": {inSessionCache, bug, "panic: a bug.*goroutine"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				b := new(tokenBroker)
				var wantsTickets bool
				config := Config{
					URLs: []string{"amqps://localhost?heartbeat=0"}, DialTimeout: 10 * time.Second, WriteTimeout: 10 * time.Second,
					TLS: &tls.Config{InsecureSkipVerify: true},
					Dial: func(context.Context, string, string) (net.Conn, error) {
						client, server := net.Pipe()
						go b.serve(tls.Server(server, &tls.Config{Certificates: web.TLS.Certificates, ClientAuth: tls.RequestClientCert, SessionTicketsDisabled: !wantsTickets}))
						return client, nil
					},
				}
				began := time.Now()
				c.install(&config, func() {
					if time.Since(began) < time.Second {
						c.fault()
					}
				})
				wantsTickets = config.TLS.ClientSessionCache != nil
				patient := NewReconnector(config, slog.New(slog.NewTextHandler(b, nil)), Events{})
				closing := NewReconnector(config, slog.New(slog.DiscardHandler), Events{})
				synctest.Wait()
				require.NoError(t, closing.Close(t.Context()))
				assert.Zero(t, time.Since(began), "Close has waited")

				s, err := patient.Ready(t.Context())
				require.NoError(t, err)
				assert.Less(t, time.Since(began), 11*time.Second)
				assert.Regexp(t, "WARN.*connecting failed.*"+c.warning, b.logged())
				s.Drop(errClosedLocally)
				require.NoError(t, patient.Close(t.Context()))
				time.Sleep(time.Hour)
			})
		})
	}
}

func TestCheckURLNamesWhatIsAroundIt(t *testing.T) {
	t.Parallel()
	const url = "amqp://shop:secret@localhost:5672/"
	for given, want := range map[string]string{
		`"` + url + `"`: "has quotes around it",
		"'" + url + "'": "has quotes around it",
		"“" + url + "”": "has quotes around it",
		url + "\n":      "has a line break or other white space around it",
		url + "\r\n":    "has a line break or other white space around it",
		url + " ":       "has a line break or other white space around it",
		"\t" + url:      "has a line break or other white space around it",
		"\ufeff" + url:  "begins with a byte order mark",
		url + "%":       "percent-encoded",
	} {
		err := CheckURL(given, false)
		require.ErrorContains(t, err, want, "%q", given)
		assert.NotContains(t, err.Error(), "secret")
	}
	assert.NoError(t, CheckURL(url+"the-shops'", false), "the name of a virtual host can end with a quote")
}
