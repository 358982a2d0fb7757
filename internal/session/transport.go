package session

import (
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// A transport wraps the socket, below amqp091-go and TLS. It buffers writes and flushes them in a
// separate goroutine. Frames that are written while the socket is busy therefore go out together. A
// system call for each frame would cost more than the rest of a publish.
//
// Each flush has a timeout, so a stalled peer cannot block amqp091-go's writer forever. That
// matters because the writer holds a lock that amqp091-go needs to close the connection.
type transport struct {
	net.Conn
	writeTimeout time.Duration

	throttle atomic.Pointer[throttle]

	mu       sync.Mutex // guards the fields below
	hasRoom  *sync.Cond
	pending  []byte
	spare    []byte // the buffer that was last flushed, kept for reuse
	flushing bool
	err      error // why writing has failed
}

// maxPending is how many bytes can wait for the socket before Write blocks.
const maxPending = 64 << 10

func newTransport(conn net.Conn, timeout time.Duration) *transport {
	t := &transport{Conn: conn, writeTimeout: timeout}
	t.hasRoom = sync.NewCond(&t.mu)
	return t
}

func (t *transport) Write(b []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for t.err == nil && len(t.pending) >= maxPending {
		t.hasRoom.Wait()
	}
	if t.err != nil {
		return 0, t.err
	}
	t.pending = append(t.pending, b...)
	if !t.flushing {
		t.flushing = true
		go t.flush()
	}
	return len(b), nil
}

func (t *transport) flush() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for t.err == nil && len(t.pending) > 0 {
		sent := t.pending
		t.pending = t.spare[:0]
		t.spare = nil
		t.hasRoom.Broadcast()
		t.mu.Unlock()
		err := t.SetWriteDeadline(time.Now().Add(t.writeTimeout))
		if err == nil {
			_, err = t.Conn.Write(sent)
		}
		t.mu.Lock()
		t.spare = sent
		if err != nil {
			t.fail(err)
		}
	}
	t.flushing = false
}

// fail closes the socket, which ends amqp091-go's reader. Call it with mu held.
func (t *transport) fail(err error) {
	if t.err == nil {
		t.err = err
	}
	t.hasRoom.Broadcast()
	_ = t.Conn.Close()
}

// Close closes the socket and discards the pending bytes.
func (t *transport) Close() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.fail(net.ErrClosed)
	return nil
}

// resetAtClose chooses whether closing the socket resets the TCP connection.
func (t *transport) resetAtClose(reset bool) {
	seconds := -1 // the default: the kernel goes on sending in the background
	if reset {
		seconds = 0
	}
	if tcp, ok := t.Conn.(interface{ SetLinger(seconds int) error }); ok {
		_ = tcp.SetLinger(seconds) // it fails only if the socket is closed
	}
}

type throttle struct {
	allowance int // how many more bytes may be read at full speed
	lifted    chan struct{}
}

// throttledReadDelay is the delay of each throttled read. Reading must not stop altogether, because
// client and broker would both consider the connection dead.
const throttledReadDelay = 50 * time.Millisecond

// Throttle lets the session read the given number of bytes at full speed, and then delays each read
// until lift() is called. This is the only way to limit the memory that deliveries use, because
// RabbitMQ's prefetch counts messages, not bytes, and amqp091-go buffers all messages that arrive.
// The broker's answers to calls are slowed down, too.
func (s *Session) Throttle(allowance int) (lift func()) {
	t := &throttle{allowance, make(chan struct{})}
	s.socket.throttle.Store(t)
	return func() {
		s.socket.throttle.Store(nil)
		close(t.lifted)
	}
}

// suspendThrottle lets the session read at full speed until restore() is called.
func (s *Session) suspendThrottle() (restore func()) {
	suspended := s.socket.throttle.Swap(nil)
	return func() { s.socket.throttle.CompareAndSwap(nil, suspended) }
}

func (t *transport) Read(b []byte) (int, error) {
	n, err := t.Conn.Read(b)
	if limit := t.throttle.Load(); limit != nil {
		limit.afterRead(n)
	}
	return n, err
}

func (t *throttle) afterRead(bytes int) {
	if t.allowance > 0 {
		t.allowance -= bytes
		return
	}
	select {
	case <-t.lifted:
	case <-time.After(throttledReadDelay):
	}
}
