package main

import (
	"bufio"
	"context"
	"encoding/binary"
	"io"
	"net"
	"net/url"
	"sync"
	"time"
)

// A proxy stands between clients and the broker, on loopback. It delays the frames of each
// direction, and counts them. TCP's own handshake is not delayed.
type proxy struct {
	url     string // the broker's, through the proxy
	delay   time.Duration
	stop    context.CancelFunc
	running sync.WaitGroup

	mu   sync.Mutex // guards seen, and the round trips of each connection
	seen traffic
}

// A traffic is what a proxy has seen since it started.
type traffic struct {
	connections int
	calls       int // methods of clients, without their answers to refusals
	channels    int // calls that open a channel
	refusals    int // channels that the broker has closed; it logs an error for each
	// trips is the longest chain of round trips, in which each began after the one before had ended.
	// Calls that are under way together count once, and the broker's work does not count.
	trips int
}

// The class and the number of AMQP methods.
const (
	channelOpen    = 20<<16 | 10
	channelClose   = 20<<16 | 40
	channelCloseOK = 20<<16 | 41
)

// newProxy starts a proxy for the broker at a URL. Close it after use.
func newProxy(ctx context.Context, brokerURL string, delay time.Duration) (*proxy, error) {
	u, err := url.Parse(brokerURL)
	if err != nil {
		return nil, err
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	broker := u.Host
	u.Host = listener.Addr().String()
	ctx, stop := context.WithCancel(context.WithoutCancel(ctx)) // clients must be able to close
	context.AfterFunc(ctx, func() { _ = listener.Close() })
	p := &proxy{url: u.String(), delay: delay, stop: stop}
	p.running.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			p.running.Go(func() { p.serve(ctx, client, broker) })
		}
	})
	return p, nil
}

func (p *proxy) close() {
	p.stop()
	p.running.Wait()
}

func (p *proxy) traffic() traffic {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.seen
}

func (p *proxy) locked(do func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	do()
}

func (p *proxy) serve(ctx context.Context, client net.Conn, address string) {
	broker, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		_ = client.Close()
		return
	}
	stop := context.AfterFunc(ctx, func() { _, _ = client.Close(), broker.Close() })
	defer stop()
	p.locked(func() { p.seen.connections++ })
	var atBroker int // the latest round trip that has reached the broker on this connection
	var both sync.WaitGroup
	both.Go(func() {
		p.pass(client, broker, &atBroker, func(method uint32) int {
			if method != 0 && method != channelCloseOK {
				p.seen.calls++
			}
			if method == channelOpen {
				p.seen.channels++
			}
			return p.seen.trips + 1
		})
	})
	p.pass(broker, client, &p.seen.trips, func(method uint32) int {
		if method == channelClose {
			p.seen.refusals++
		}
		return atBroker
	})
	both.Wait()
}

// pass forwards frames after the delay until from ends, and then closes to. count is called with
// the lock held, and returns the round trip that a frame belongs to. That is noted in reached when
// the frame arrives.
func (p *proxy) pass(from, to net.Conn, reached *int, count func(method uint32) (trip int)) {
	type delayed struct {
		frame []byte
		due   time.Time
		trip  int
	}
	onTheirWay := make(chan delayed, 4*window) // a message has three frames
	go func() {
		defer close(onTheirWay)
		for frames := bufio.NewReader(from); ; {
			frame, method, err := readFrame(frames)
			if err != nil {
				return
			}
			d := delayed{frame: frame, due: time.Now().Add(p.delay)}
			p.locked(func() { d.trip = count(method) })
			onTheirWay <- d
		}
	}()
	// A system call for each frame would take the processor from the broker. Errors need no handling:
	// if to has ended, the other direction closes from.
	buffered := bufio.NewWriterSize(to, 32<<10)
	for d := range onTheirWay {
		if time.Until(d.due) > 0 {
			_ = buffered.Flush()
			time.Sleep(time.Until(d.due))
		}
		p.locked(func() { *reached = max(*reached, d.trip) })
		_, _ = buffered.Write(d.frame)
		if len(onTheirWay) == 0 {
			_ = buffered.Flush()
		}
	}
	_ = to.Close()
}

// readFrame reads a frame, or the eight bytes with which a client begins. method is 0 unless the
// frame has one.
func readFrame(from *bufio.Reader) (frame []byte, method uint32, err error) {
	const header, methodFrame = 7, 1
	begin, err := from.Peek(header)
	if err != nil {
		return nil, 0, err
	}
	size := header + 1
	if string(begin[:4]) != "AMQP" {
		size += int(binary.BigEndian.Uint32(begin[3:]))
	}
	frame = make([]byte, size)
	if _, err := io.ReadFull(from, frame); err != nil {
		return nil, 0, err
	}
	if frame[0] == methodFrame {
		method = binary.BigEndian.Uint32(frame[header:])
	}
	return frame, method, nil
}
