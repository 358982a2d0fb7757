package session

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io"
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

// scriptedHandshake returns a DialFunc whose broker sends the next answer after each of the
// client's steps, and is silent after the last answer.
func scriptedHandshake(answers ...[]byte) DialFunc {
	return func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		go func() { _, _ = io.Copy(io.Discard, server) }()
		go func() {
			for _, answer := range answers {
				time.Sleep(time.Millisecond) // on the virtual clock, this waits for the client's step
				_, _ = server.Write(answer)
			}
		}()
		return client, nil
	}
}

func TestSlowHandshakeIsATimeoutAndNoRefusal(t *testing.T) {
	t.Parallel()
	start := methodOf(0, 10, 10, []byte("\x00\x09\x00\x00\x00\x00\x00\x00\x00\x05PLAIN\x00\x00\x00\x05en_US")...)
	tune := methodOf(0, 10, 30, 1, 0, 0, 2, 0, 0, 0, 0)
	refusal := func(code uint16, text string) []byte {
		arguments := append(binary.BigEndian.AppendUint16(nil, code), byte(len(text)))
		return methodOf(0, 10, 50, append(arguments, text+"\x00\x00\x00\x00"...)...)
	}
	const badLogin, badVHost = "ACCESS_REFUSED - Login was refused", "NOT_ALLOWED - vhost shop not found"
	for _, c := range []struct {
		answers   [][]byte
		want      string
		isRefused bool
	}{
		{nil, "context deadline exceeded (the broker has not answered)", false},
		{[][]byte{start}, "context deadline exceeded (the broker has not answered the login)", false},
		{[][]byte{start, tune}, "context deadline exceeded (the broker has not opened the virtual host)", false},
		{[][]byte{start, refusal(amqp.AccessRefused, badLogin)}, badLogin, true},
		{[][]byte{start, tune, refusal(amqp.NotAllowed, badVHost)}, badVHost, true},
	} {
		t.Run(c.want, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				_, err := Open(t.Context(), Config{
					URLs:         []string{"amqp://rabbit/shop"},
					DialTimeout:  10 * time.Second,
					WriteTimeout: 10 * time.Second,
					Dial:         scriptedHandshake(c.answers...),
				}, slog.New(slog.DiscardHandler))
				require.ErrorContains(t, err, c.want)
				assert.Equal(t, c.isRefused, errors.Is(err, ErrAccessRefused))
				assert.Equal(t, !c.isRefused, errors.Is(err, context.DeadlineExceeded))
			})
		})
	}
}
