package brokertest

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"net/http/httptest"
	"net/url"
	"sync"
	"testing"
)

// OverTLS puts a TLS listener in front of the broker of an AMQP URL, until the test ends. It returns
// the listener's URL and the certificate to trust, which is httptest's.
func OverTLS(tb testing.TB, target string) (string, *x509.Certificate) {
	tb.Helper()
	server := httptest.NewTLSServer(nil)
	defer server.Close()
	config := &tls.Config{Certificates: server.TLS.Certificates, MinVersion: tls.VersionTLS12}
	return terminateTLS(tb, target, config).String(), server.Certificate()
}

// OverTLS puts a TLS listener in front of an AMQP or HTTP URL, until the test ends. The listener's
// certificate is for serverName, and the URL that OverTLS returns has the host localhost.
func (a *Authority) OverTLS(target, serverName string, clients tls.ClientAuthType) string {
	u := terminateTLS(a.tb, target, &tls.Config{
		Certificates: []tls.Certificate{a.Issue(serverName)},
		ClientAuth:   clients,
		ClientCAs:    a.Pool(),
		MinVersion:   tls.VersionTLS12,
	})
	u.Host = net.JoinHostPort("localhost", u.Port())
	return u.String()
}

func terminateTLS(tb testing.TB, target string, config *tls.Config) *url.URL {
	tb.Helper()
	u, err := url.Parse(target)
	if err != nil {
		tb.Fatal("brokertest: the target is not a URL") // the parser's error would show the password
	}
	listener, err := tls.Listen("tcp", "127.0.0.1:0", config)
	if err != nil {
		tb.Fatal(err)
	}
	var serving sync.WaitGroup
	tb.Cleanup(func() {
		if err := listener.Close(); err != nil {
			tb.Error(err)
		}
		serving.Wait()
	})
	broker := u.Host
	serving.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			serving.Go(func() { Forward(client, broker) })
		}
	})
	u.Scheme += "s"
	u.Host = listener.Addr().String()
	return u
}

// Forward copies bytes between a client and an address until one side closes.
func Forward(client net.Conn, target string) {
	defer client.Close()                   //nolint:errcheck // it may be closed already
	server, err := net.Dial("tcp", target) //nolint:noctx // the target is on this machine
	if err != nil {
		return
	}
	defer server.Close() //nolint:errcheck // it may be closed already
	ended := make(chan struct{}, 2)
	go func() { _, _ = io.Copy(server, client); ended <- struct{}{} }()
	go func() { _, _ = io.Copy(client, server); ended <- struct{}{} }()
	<-ended
}
