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
	u, err := url.Parse(target)
	if err != nil {
		tb.Fatal("brokertest: the target is not a URL") // the parser's error would show the password
	}
	listener, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: server.TLS.Certificates, MinVersion: tls.VersionTLS12})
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
	u.Scheme, u.Host = "amqps", listener.Addr().String()
	return u.String(), server.Certificate()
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
