package session

import (
	"bytes"
	"io"
	"net"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// piped returns a transport and the other end of its connection, where each read gets at most one
// write.
func piped(t *testing.T, timeout time.Duration) (*transport, net.Conn) {
	t.Helper()
	near, far := net.Pipe()
	c := newTransport(near, timeout)
	t.Cleanup(func() {
		assert.NoError(t, c.Close())
		assert.NoError(t, far.Close())
	})
	return c, far
}

func TestWritesThatWaitAreSentAsOne(t *testing.T) {
	t.Parallel()
	c, far := piped(t, time.Minute)
	for _, part := range []string{"first", "this ", "together"} {
		n, err := c.Write([]byte(part))
		require.NoError(t, err)
		assert.Len(t, part, n)
	}
	received := make([]byte, 100)
	var reads []string
	for total := 0; total < len("firstthis together"); {
		n, err := far.Read(received)
		require.NoError(t, err)
		total += n
		reads = append(reads, string(received[:n]))
	}
	assert.LessOrEqual(t, len(reads), 2, reads)
}

func TestWritesOfSeveralGoroutinesStayWhole(t *testing.T) {
	t.Parallel()
	c, far := piped(t, time.Minute)
	const writers, times = 4, 5000
	whole := bytes.Repeat([]byte("0123456789"), 10)
	for range writers {
		go func() {
			for range times {
				_, _ = c.Write(whole)
			}
		}()
	}
	received := make([]byte, writers*times*len(whole))
	_, err := io.ReadFull(far, received)
	require.NoError(t, err)
	assert.True(t, bytes.Equal(bytes.Repeat(whole, writers*times), received))
	c.mu.Lock()
	defer c.mu.Unlock()
	assert.Less(t, cap(c.pending), 4*maxPending)
}

// fill writes until the transport returns an error, and returns that.
func fill(c *transport) error {
	for {
		if _, err := c.Write(make([]byte, 1<<10)); err != nil {
			return err
		}
	}
}

func TestStalledPeerIsGivenUp(t *testing.T) {
	t.Parallel()
	c, far := piped(t, 200*time.Millisecond)
	require.ErrorIs(t, fill(c), os.ErrDeadlineExceeded)
	_, err := io.Copy(io.Discard, far)
	require.NoError(t, err, "the socket is closed")
}

func TestResetDiscardsWhatTheKernelHasNotSent(t *testing.T) {
	t.Parallel()
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer func() { assert.NoError(t, listener.Close()) }()
	for _, reset := range []bool{false, true} {
		near, err := new(net.Dialer).DialContext(t.Context(), "tcp", listener.Addr().String())
		require.NoError(t, err)
		far, err := listener.Accept()
		require.NoError(t, err)
		c := newTransport(near, 200*time.Millisecond)
		c.resetAtClose(reset)
		require.ErrorIs(t, fill(c), os.ErrDeadlineExceeded)
		_, err = io.Copy(io.Discard, far)
		assert.Equal(t, reset, err != nil, "without a reset, all bytes arrive: %v", err)
		require.NoError(t, far.Close())
	}
}

func TestCloseEndsAWriteThatWaits(t *testing.T) {
	t.Parallel()
	c, _ := piped(t, time.Hour)
	var writing sync.WaitGroup
	for range 4 {
		writing.Go(func() { assert.ErrorIs(t, fill(c), net.ErrClosed) })
	}
	time.Sleep(10 * time.Millisecond)
	require.NoError(t, c.Close())
	writing.Wait()
}
