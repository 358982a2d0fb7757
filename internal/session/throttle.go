package session

import "time"

// A throttle slows down the reads of a transport.
type throttle struct {
	allowance int // bytes that are still read at full speed
	lifted    chan struct{}
}

// throttledReadDelay is the delay of each throttled read. Reading must not stop altogether, because
// client and broker would both consider the connection dead.
const throttledReadDelay = 50 * time.Millisecond

// Throttle lets the session read allowance more bytes at full speed, and then delays each read
// until lift is called. Nothing else limits deliveries by size: RabbitMQ's prefetch counts
// messages, and amqp091-go buffers all messages that arrive. Answers to calls are slowed down, too.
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
