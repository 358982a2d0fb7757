package brokertest

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"sync"
	"time"
)

// Direction is a direction of data through a [FaultProxy].
type Direction int

// The directions, as seen by the client.
const (
	Upstream   Direction = iota // from the client to the broker
	Downstream                  // from the broker to the client
)

// FaultProxy is a TCP proxy on 127.0.0.1 that simulates network faults. Unless a method says
// otherwise, a fault applies to existing and new connections.
type FaultProxy struct {
	target   string
	listener *net.TCPListener
	cancel   context.CancelFunc // ends pending dials
	running  sync.WaitGroup

	mu      sync.Mutex
	changed chan struct{} // closed and replaced when a field below changes
	closed  bool
	refuse  bool
	logins  int // how many logins are still to be cut
	links   map[*link]struct{}
	ways    [2]way
	edit    func(header []byte) // changes x-opt-delivery-time, or is nil
	trap    *trap               // or nil
	spoil   []byte              // or nil; see SpoilAt
	traffic *Traffic            // or nil
}

// way has the faults of one direction.
type way struct {
	stalled bool
	rate    int // bytes per second; 0 is no limit
	// discardAfter is how many more bytes are passed before the rest is dropped. Negative means no
	// limit.
	discardAfter int
}

// link is one connection through the proxy.
type link struct {
	client, server *net.TCPConn
	gone           chan struct{} // closed by reset
	once           sync.Once
}

const (
	proxyDialTimeout = 5 * time.Second
	// slowSteps is the number of writes per second if the rate is limited.
	slowSteps = 20
	// protocolHeader is the number of bytes before the first frame of a client.
	protocolHeader = 8
)

// NewFaultProxy starts a proxy without faults in front of an address (host:port). It runs until
// Close.
func NewFaultProxy(ctx context.Context, target string) (*FaultProxy, error) {
	listener, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		return nil, fmt.Errorf("brokertest: fault proxy: %w", err)
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	p := &FaultProxy{
		target:   target,
		listener: listener,
		cancel:   cancel,
		changed:  make(chan struct{}),
		links:    make(map[*link]struct{}),
	}
	p.Pass()
	p.running.Go(func() { p.accept(ctx) })
	return p, nil
}

// Addr returns the address of the proxy.
func (p *FaultProxy) Addr() string { return p.listener.Addr().String() }

// URL returns a URL of the target with the address of the proxy.
func (p *FaultProxy) URL(target string) (string, error) {
	u, err := url.Parse(target)
	if err != nil {
		return "", errors.New("brokertest: fault proxy: the target is not a URL") // the parser's error would show the password
	}
	u.Host = p.Addr()
	return u.String(), nil
}

// Pass ends all faults. Stalled bytes are then passed.
func (p *FaultProxy) Pass() {
	p.change(func() {
		p.refuse = false
		p.logins = 0
		p.trap, p.spoil = nil, nil
		p.ways = [2]way{{discardAfter: -1}, {discardAfter: -1}}
	})
}

// Cut resets all connections, with RST if the system supports that. New ones are accepted.
func (p *FaultProxy) Cut() {
	p.change(func() {
		for l := range p.links {
			l.reset()
		}
	})
}

// Refuse resets new connections right after they are accepted. Existing connections continue.
func (p *FaultProxy) Refuse() { p.change(func() { p.refuse = true }) }

// CutLogins resets the next n connections as soon as the client has sent its AMQP credentials.
func (p *FaultProxy) CutLogins(n int) { p.change(func() { p.logins = n }) }

// Stall stops passing bytes in one direction. The sender blocks when the buffers in between are
// full.
func (p *FaultProxy) Stall(d Direction) { p.change(func() { p.ways[d].stalled = true }) }

// StallBoth stops passing bytes in both directions, like a host that has vanished.
func (p *FaultProxy) StallBoth() {
	p.change(func() { p.ways[Upstream].stalled, p.ways[Downstream].stalled = true, true })
}

// Discard passes n more bytes in one direction, in total for all connections, and drops the rest.
func (p *FaultProxy) Discard(d Direction, n int) { p.change(func() { p.ways[d].discardAfter = n }) }

// Slow limits the rate of each connection in one direction.
func (p *FaultProxy) Slow(d Direction, bytesPerSecond int) {
	p.change(func() { p.ways[d].rate = max(bytesPerSecond, 1) })
}

// Connections returns the number of open connections through the proxy.
func (p *FaultProxy) Connections() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.links)
}

// Close resets all connections, ends the proxy and waits for its goroutines.
func (p *FaultProxy) Close() error {
	p.change(func() {
		p.closed = true
		for l := range p.links {
			l.reset()
		}
	})
	p.cancel()
	err := p.listener.Close()
	p.running.Wait()
	if err != nil && !errors.Is(err, net.ErrClosed) {
		return fmt.Errorf("brokertest: fault proxy: %w", err)
	}
	return nil
}

// change calls do with the lock held, and wakes up goroutines that wait for a change.
func (p *FaultProxy) change(do func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	do()
	close(p.changed)
	p.changed = make(chan struct{})
}

func (p *FaultProxy) accept(ctx context.Context) {
	for {
		conn, err := p.listener.AcceptTCP()
		if err != nil {
			return // Close was called
		}
		p.running.Go(func() { p.serve(ctx, &link{client: conn, gone: make(chan struct{})}) })
	}
}

// serve connects a client to the target and passes bytes until both sides have ended.
func (p *FaultProxy) serve(ctx context.Context, l *link) {
	defer l.reset()
	if !p.accepts() {
		return
	}
	server, err := (&net.Dialer{Timeout: proxyDialTimeout}).DialContext(ctx, "tcp", p.target)
	if err != nil {
		return
	}
	l.server, _ = server.(*net.TCPConn) // always true for "tcp"
	if !p.register(l) {
		return
	}
	if p.cutsLogin() {
		passCredentials(l)
		l.reset()
	} else {
		var both sync.WaitGroup
		both.Go(func() { p.pass(l, Upstream, p.framed(l.client), l.server) })
		both.Go(func() { p.pass(l, Downstream, p.counted(l.server), l.client) })
		both.Wait()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.links, l)
}

func (p *FaultProxy) accepts() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !p.refuse && !p.closed
}

func (p *FaultProxy) cutsLogin() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.logins == 0 {
		return false
	}
	p.logins--
	return true
}

// passCredentials passes the AMQP handshake up to the client's connection.start-ok, which has the
// credentials. It stops at an error.
func passCredentials(l *link) {
	if _, err := io.CopyN(l.server, l.client, protocolHeader); err != nil {
		return
	}
	if passFrame(l.client, l.server) == nil {
		_ = passFrame(l.server, l.client)
	}
}

// passFrame passes one AMQP frame: type, channel, size, payload and an end byte.
func passFrame(to io.Writer, from io.Reader) error {
	header := make([]byte, 7)
	if _, err := io.ReadFull(from, header); err != nil {
		return err
	}
	if _, err := to.Write(header); err != nil {
		return err
	}
	_, err := io.CopyN(to, from, int64(binary.BigEndian.Uint32(header[3:]))+1)
	return err
}

// register makes a connection known to Cut and Close. It returns false if the proxy is closed
// already.
func (p *FaultProxy) register(l *link) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.closed {
		p.links[l] = struct{}{}
	}
	return !p.closed
}

// reset closes both sides with RST instead of FIN, so that peers see a failure. It has no effect if
// both sides have ended cleanly.
func (l *link) reset() {
	l.once.Do(func() {
		close(l.gone)
		for _, conn := range []*net.TCPConn{l.client, l.server} {
			if conn != nil {
				_ = conn.SetLinger(0) // fails only if it is closed already
				_ = conn.Close()
			}
		}
	})
}

// pass copies bytes in one direction until the sender ends or the connection breaks.
func (p *FaultProxy) pass(l *link, d Direction, from io.Reader, to *net.TCPConn) {
	buf := make([]byte, 32<<10)
	for {
		n, err := from.Read(buf)
		if !p.forward(l, d, to, buf[:n]) {
			l.reset()
			return
		}
		if errors.Is(err, io.EOF) {
			_ = to.CloseWrite() // the other direction continues, and notices if this fails
			return
		}
		if err != nil {
			l.reset()
			return
		}
	}
}

// forward writes or drops data according to the faults of the direction. It returns false if the
// connection is broken. It also waits for a stall to end if data is empty, because the end of a
// stream must not overtake its bytes.
func (p *FaultProxy) forward(l *link, d Direction, to *net.TCPConn, data []byte) bool {
	for {
		passed, dropped, wait, ok := p.allow(l, d, len(data))
		if !ok {
			return false
		}
		if passed > 0 {
			if _, err := to.Write(data[:passed]); err != nil {
				return false
			}
		}
		data = data[passed+dropped:]
		if wait > 0 {
			select {
			case <-time.After(wait):
			case <-l.gone:
				return false
			}
		}
		if len(data) == 0 {
			return true
		}
	}
}

// allow waits while the direction is stalled. Of the next n bytes, it returns how many to pass and
// how many to drop after these, and how long to pause then. ok is false if the connection was
// reset.
func (p *FaultProxy) allow(l *link, d Direction, n int) (passed, dropped int, wait time.Duration, ok bool) {
	for {
		p.mu.Lock()
		if !p.ways[d].stalled {
			break // with the lock held
		}
		changed := p.changed
		p.mu.Unlock()
		select {
		case <-changed:
		case <-l.gone:
			return 0, 0, 0, false
		}
	}
	defer p.mu.Unlock()
	w := &p.ways[d]
	passed = n
	if w.discardAfter >= 0 {
		passed = min(n, w.discardAfter)
		dropped = n - passed
	}
	if w.rate > 0 && passed > 0 {
		passed = min(passed, max(1, w.rate/slowSteps))
		dropped = 0 // the caller calls allow again for the rest
		wait = time.Duration(passed) * time.Second / time.Duration(w.rate)
	}
	if w.discardAfter >= 0 {
		w.discardAfter -= passed
	}
	return passed, dropped, wait, true
}
