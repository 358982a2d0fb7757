package session

import "time"

// A throttle slows down the reads of a transport.
type throttle struct {
	allowance int // bytes that are still read at full speed
	lifted    chan struct{}
}

// throttledReadDelay is the wait before a throttled read. Both sides would give up a connection that stands
// still.
const throttledReadDelay = 50 * time.Millisecond

// Throttle reads allowance more bytes from the broker, and then only a trickle until lift is called.
// Nothing else limits deliveries by size: RabbitMQ's prefetch counts messages, and amqp091-go
// buffers all that arrive. Answers to calls are slowed down, too.
func (s *Session) Throttle(allowance int) (lift func()) {
	t := &throttle{allowance, make(chan struct{})}
	s.socket.throttle.Store(t)
	return func() {
		s.socket.throttle.Store(nil)
		close(t.lifted)
	}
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
