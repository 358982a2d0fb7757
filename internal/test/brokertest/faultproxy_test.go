package brokertest

import (
	"bytes"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
)

// echoProxy starts a proxy in front of an echo server.
func echoProxy(t *testing.T) *FaultProxy {
	t.Helper()
	listener, err := net.Listen("tcp4", "127.0.0.1:0")
	require.NoError(t, err)
	var serving sync.WaitGroup
	serving.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			serving.Go(func() {
				_, _ = io.Copy(conn, conn)
				_ = conn.Close()
			})
		}
	})
	p, err := NewFaultProxy(t.Context(), listener.Addr().String())
	require.NoError(t, err)
	t.Cleanup(func() {
		require.NoError(t, p.Close())
		require.NoError(t, listener.Close())
		serving.Wait()
	})
	return p
}

func connect(t *testing.T, p *FaultProxy) *net.TCPConn {
	t.Helper()
	conn, err := net.Dial("tcp", p.Addr())
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn.(*net.TCPConn)
}

// echo sends a text and returns what comes back within wait.
func echo(t *testing.T, conn net.Conn, text string, wait time.Duration) (string, error) {
	t.Helper()
	_, err := conn.Write([]byte(text))
	require.NoError(t, err)
	return receive(t, conn, len(text), wait)
}

func receive(t *testing.T, conn net.Conn, n int, wait time.Duration) (string, error) {
	t.Helper()
	require.NoError(t, conn.SetReadDeadline(time.Now().Add(wait)))
	buf := make([]byte, n)
	n, err := io.ReadFull(conn, buf)
	return string(buf[:n]), err
}

// requireRefused checks that a new connection fails, or is reset right afterwards.
func requireRefused(t *testing.T, p *FaultProxy) {
	t.Helper()
	conn, err := net.Dial("tcp", p.Addr())
	if err == nil {
		_, err = receive(t, conn, 1, soon)
		require.NoError(t, conn.Close())
	}
	require.Error(t, err)
	require.NotErrorIs(t, err, os.ErrDeadlineExceeded)
}

const (
	soon  = 5 * time.Second        // for what must happen
	never = 100 * time.Millisecond // for what must not
)

func TestProxyPasses(t *testing.T) {
	t.Parallel()
	p := echoProxy(t)
	conn := connect(t, p)
	big := string(bytes.Repeat([]byte("0123456789"), 100_000))
	sent := make(chan error, 1)
	go func() {
		_, err := conn.Write([]byte(big))
		sent <- err
	}()
	got, err := receive(t, conn, len(big), soon)
	require.NoError(t, err)
	require.NoError(t, <-sent)
	require.Equal(t, big, got)
	require.Equal(t, 1, p.Connections())

	require.NoError(t, conn.CloseWrite())
	_, err = conn.Read(make([]byte, 1))
	require.ErrorIs(t, err, io.EOF, "the end goes through in order")
	require.Eventually(t, func() bool { return p.Connections() == 0 }, soon, time.Millisecond)
}

func TestProxyCut(t *testing.T) {
	t.Parallel()
	p := echoProxy(t)
	conn := connect(t, p)
	_, err := echo(t, conn, "hello", soon)
	require.NoError(t, err)
	p.Cut()
	_, err = receive(t, conn, 1, soon)
	require.ErrorIs(t, err, syscall.ECONNRESET)
	_, err = echo(t, connect(t, p), "again", soon)
	require.NoError(t, err)
}

func TestProxyStall(t *testing.T) {
	t.Parallel()
	for name, stall := range map[string]func(*FaultProxy){
		"upstream":   func(p *FaultProxy) { p.Stall(Upstream) },
		"downstream": func(p *FaultProxy) { p.Stall(Downstream) },
		"both":       (*FaultProxy).StallBoth,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := echoProxy(t)
			conn := connect(t, p)
			stall(p)
			got, err := echo(t, conn, "hello", never)
			require.ErrorIs(t, err, os.ErrDeadlineExceeded)
			require.Empty(t, got)
			p.Pass()
			got, err = receive(t, conn, 5, soon)
			require.NoError(t, err)
			require.Equal(t, "hello", got)
		})
	}
}

func TestProxyStalledWriterBlocks(t *testing.T) {
	t.Parallel()
	p := echoProxy(t)
	conn := connect(t, p)
	p.Stall(Upstream)
	require.NoError(t, conn.SetWriteDeadline(time.Now().Add(time.Second)))
	chunk := make([]byte, 1<<20)
	var err error
	for range 100 { // more than all buffers in between hold
		if _, err = conn.Write(chunk); err != nil {
			break
		}
	}
	require.ErrorIs(t, err, os.ErrDeadlineExceeded)
}

func TestProxyDiscard(t *testing.T) {
	t.Parallel()
	p := echoProxy(t)
	conn := connect(t, p)
	p.Discard(Upstream, 3)
	_, err := conn.Write([]byte("hello"))
	require.NoError(t, err)
	got, err := receive(t, conn, len("hel"), soon)
	require.NoError(t, err)
	require.Equal(t, "hel", got)
	_, err = echo(t, conn, "more", never)
	require.ErrorIs(t, err, os.ErrDeadlineExceeded)
	p.Pass()
	got, err = echo(t, conn, "hello", soon)
	require.NoError(t, err)
	require.Equal(t, "hello", got, "what was discarded is gone")
}

func TestProxySlow(t *testing.T) {
	t.Parallel()
	p := echoProxy(t)
	conn := connect(t, p)
	p.Slow(Downstream, 100)
	start := time.Now()
	got, err := echo(t, conn, string(make([]byte, 30)), soon)
	require.NoError(t, err)
	require.Len(t, got, 30)
	require.GreaterOrEqual(t, time.Since(start), 200*time.Millisecond)
}

func TestProxyRefuse(t *testing.T) {
	t.Parallel()
	p := echoProxy(t)
	old := connect(t, p)
	_, err := echo(t, old, "hello", soon)
	require.NoError(t, err)
	p.Refuse()
	requireRefused(t, p)
	_, err = echo(t, old, "hello", soon)
	require.NoError(t, err)
}

func TestProxyCloseWhileStalled(t *testing.T) {
	t.Parallel()
	p := echoProxy(t)
	conn := connect(t, p)
	p.StallBoth()
	_, err := conn.Write([]byte("hello"))
	require.NoError(t, err)
	require.NoError(t, p.Close())
	require.NoError(t, p.Close())
	_, err = receive(t, conn, 1, soon)
	require.Error(t, err)
	require.NotErrorIs(t, err, os.ErrDeadlineExceeded)
	_, err = net.Dial("tcp", p.Addr())
	require.Error(t, err)
}

func TestProxyWithoutTarget(t *testing.T) {
	t.Parallel()
	gone, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, gone.Close())
	p, err := NewFaultProxy(t.Context(), gone.Addr().String())
	require.NoError(t, err)
	requireRefused(t, p)
	require.NoError(t, p.Close())
}

func TestProxyCutsLogins(t *testing.T) {
	t.Parallel()
	env := For(t)
	proxy, through := Proxied(t, env.URL)
	proxy.CutLogins(2)
	for range 2 {
		_, err := amqp.Dial(through)
		require.ErrorIs(t, err, amqp.ErrCredentials, "what amqp091-go makes of it")
	}
	dial(t, through)
}

func TestProxyInFrontOfABroker(t *testing.T) {
	t.Parallel()
	target := VHost(t)
	b := For(t).Broker
	p, err := NewFaultProxy(t.Context(), b.amqp.Host)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, p.Close()) })
	through, err := p.URL(target)
	require.NoError(t, err)
	roundTrip(t, through)
	_, err = p.URL("amqp://guest:secret@[")
	require.Error(t, err)
	require.NotContains(t, err.Error(), "secret")
}
