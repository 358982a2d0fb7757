package ladderhttp

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// These tests are not parallel, because they replace http.DefaultTransport.

// A balancer is a network in memory, in front of one server.
type balancer struct {
	accepted chan net.Conn
	closing  sync.Once
	opened   atomic.Int64
	dead     atomic.Int64 // the connections up to this number drop what the client writes
	writes   atomic.Int64
	closed   atomic.Int64
}

func (b *balancer) Accept() (net.Conn, error) {
	if conn, ok := <-b.accepted; ok {
		return conn, nil
	}
	return nil, net.ErrClosed
}

func (b *balancer) Close() error {
	b.closing.Do(func() { close(b.accepted) })
	return nil
}

func (*balancer) Addr() net.Addr { return new(net.TCPAddr) }

func (b *balancer) dial(context.Context, string, string) (net.Conn, error) {
	near, far := net.Pipe()
	b.accepted <- far
	return balancedConn{Conn: near, balancer: b, number: b.opened.Add(1)}, nil
}

type balancedConn struct {
	net.Conn
	balancer *balancer
	number   int64
}

func (c balancedConn) Write(p []byte) (int, error) {
	c.balancer.writes.Add(1)
	if c.number <= c.balancer.dead.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

func (c balancedConn) Close() error {
	c.balancer.closed.Add(1)
	return c.Conn.Close()
}

// withAPI runs a test as a new program, whose default transport leads to a server with HTTP/2.
func withAPI(t *testing.T, answerAfter time.Duration, test func(*testing.T, *balancer, *http.Transport)) {
	t.Helper()
	usual, usualDefaults := http.DefaultTransport, defaults
	defer func() { http.DefaultTransport, defaults = usual, usualDefaults }()
	synctest.Test(t, func(t *testing.T) {
		b := &balancer{accepted: make(chan net.Conn)}
		handler := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { time.Sleep(answerAfter) })
		server := &httptest.Server{Listener: b, EnableHTTP2: true, Config: &http.Server{Handler: handler, ReadHeaderTimeout: time.Minute}}
		server.StartTLS()
		defer server.Close()
		trusting, _ := server.Client().Transport.(*http.Transport)

		transport := &http.Transport{DialContext: b.dial, ForceAttemptHTTP2: true, IdleConnTimeout: 90 * time.Second}
		http.DefaultTransport = transport
		defaults = newDefaultClients()
		transport.TLSClientConfig = trusting.TLSClientConfig // as a main function would
		test(t, b, transport)
		time.Sleep(2 * transport.IdleConnTimeout)
	})
}

const apiURL = "https://example.com" // the name in httptest's certificate

func getWithNilClient(t *testing.T, url string, limit time.Duration) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	require.NoError(t, err)
	response, err := Do(nil, request)
	if err != nil {
		return err
	}
	return response.Body.Close()
}

func TestNilClientLeavesADeadConnection(t *testing.T) {
	withAPI(t, 0, func(t *testing.T, b *balancer, transport *http.Transport) {
		t.Helper()
		require.NoError(t, getWithNilClient(t, apiURL, time.Second))
		synctest.Wait()
		b.dead.Store(b.opened.Load())
		for began := time.Now(); getWithNilClient(t, apiURL, 700*time.Millisecond) != nil; {
			require.LessOrEqual(t, time.Since(began), 30*time.Second)
		}
		assert.EqualValues(t, 2, b.opened.Load())
		assert.Equal(t, new(http.HTTP2Config), transport.HTTP2, "other clients use the original")
	})
}

func TestPingsAreRareAndEndWithAnIdleConnection(t *testing.T) {
	withAPI(t, 29*time.Second, func(t *testing.T, b *balancer, transport *http.Transport) {
		t.Helper()
		for range 3 {
			require.NoError(t, getWithNilClient(t, apiURL, time.Minute), "a slow server is not dead")
		}
		assert.EqualValues(t, 1, b.opened.Load())
		synctest.Wait()
		b.writes.Store(0)
		time.Sleep(transport.IdleConnTimeout - time.Second)
		assert.EqualValues(t, 4, b.writes.Load())
		time.Sleep(time.Minute)
		assert.Positive(t, b.closed.Load())
	})
}

func TestNilClientFollowsAReplacedTransport(t *testing.T) {
	withAPI(t, 0, func(t *testing.T, b *balancer, transport *http.Transport) {
		t.Helper()
		files := http.NewFileTransportFS(fstest.MapFS{"mocked": {}})
		standard := new(http.Transport)
		standard.RegisterProtocol("https", files)
		for _, mock := range []http.RoundTripper{files, standard} {
			http.DefaultTransport = transport
			require.NoError(t, getWithNilClient(t, apiURL, time.Second))
			http.DefaultTransport = mock
			assert.ErrorContains(t, getWithNilClient(t, apiURL+"/other", time.Second), "404", "only the mock answers so")
		}
		assert.EqualValues(t, 1, b.opened.Load())
	})
}

func TestNilClientKeepsTheProgramsSettings(t *testing.T) {
	withAPI(t, 0, func(t *testing.T, _ *balancer, transport *http.Transport) {
		t.Helper()
		transport.HTTP2 = &http.HTTP2Config{SendPingTimeout: 5 * time.Minute, MaxReadFrameSize: 1 << 20}
		transport.RegisterProtocol("file", http.NewFileTransportFS(fstest.MapFS{"invoice": {}}))
		require.NoError(t, getWithNilClient(t, "file:///invoice", time.Second))
		want := &http.HTTP2Config{SendPingTimeout: 5 * time.Minute, PingTimeout: pingTimeout, MaxReadFrameSize: 1 << 20}
		assert.Equal(t, want, defaults.pinging().HTTP2)
	})
}
