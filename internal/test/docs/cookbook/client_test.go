package cookbook

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
)

// This file tests the settings of newClient, with connections in memory and on a virtual clock.

// A balancer is the listener of an API. It can forget its connections without closing them.
type balancer struct {
	incoming  chan net.Conn
	closed    chan struct{}
	closing   sync.Once
	dialed    atomic.Int64
	forgotten atomic.Int64 // the connections up to this number
}

func (b *balancer) Accept() (net.Conn, error) {
	select {
	case connection := <-b.incoming:
		return connection, nil
	case <-b.closed:
		return nil, net.ErrClosed
	}
}

func (b *balancer) Close() error {
	b.closing.Do(func() { close(b.closed) })
	return nil
}

func (*balancer) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 443} }

func (b *balancer) dial(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	b.incoming <- server
	return balanced{Conn: client, balancer: b, number: b.dialed.Add(1)}, nil
}

type balanced struct {
	net.Conn
	balancer *balancer
	number   int64
}

func (c balanced) Write(data []byte) (int, error) {
	if c.number <= c.balancer.forgotten.Load() {
		return len(data), nil
	}
	return c.Conn.Write(data)
}

// behindBalancer starts a healthy API, and returns a function that calls it with the recipe's code.
func behindBalancer(t *testing.T, http2 bool) (b *balancer, post func() error) {
	t.Helper()
	b = &balancer{incoming: make(chan net.Conn), closed: make(chan struct{})}
	work := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { time.Sleep(20 * time.Millisecond) })
	api := &httptest.Server{Listener: b, Config: &http.Server{Handler: work, ReadHeaderTimeout: time.Minute}, EnableHTTP2: http2}
	api.StartTLS()
	t.Cleanup(api.Close)

	client := newClient()
	t.Cleanup(client.CloseIdleConnections)
	transport, ok := client.Transport.(*http.Transport)
	require.True(t, ok)
	transport.DialContext = b.dial
	transport.ForceAttemptHTTP2 = true // a dialer would turn HTTP/2 off
	transport.TLSClientConfig = &tls.Config{RootCAs: x509.NewCertPool()}
	transport.TLSClientConfig.RootCAs.AddCert(api.Certificate())
	return b, func() error { return postTo(client, api.URL)(t.Context(), &ladder.Delivery{}) }
}

func TestClientGivesUpADeadConnection(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b, post := behindBalancer(t, true)
		require.NoError(t, post())
		synctest.Wait()
		b.forgotten.Store(1)

		for began := time.Now(); post() != nil; {
			require.Less(t, time.Since(began), 30*time.Second)
		}
		assert.EqualValues(t, 2, b.dialed.Load())
	})
}

func TestClientKeepsAConnectionForEachHandler(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const concurrency = 10
		b, post := behindBalancer(t, false)
		for range 5 {
			var handlers sync.WaitGroup
			for range concurrency {
				handlers.Go(func() { assert.NoError(t, post()) })
			}
			handlers.Wait()
			synctest.Wait()
		}
		assert.EqualValues(t, concurrency, b.dialed.Load())
	})
}
