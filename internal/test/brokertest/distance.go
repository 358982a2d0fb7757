package brokertest

import (
	"context"
	"net"
	"net/url"
	"slices"
	"sync"
	"time"
)

// A Distance puts servers on loopback far away. It delays the bytes of any protocol, and counts the
// round trips to all its servers together.
type Distance struct {
	roundTrip time.Duration
	closed    context.Context //nolint:containedctx // it ends the connections
	close     context.CancelFunc
	running   sync.WaitGroup

	mu    sync.Mutex
	trips int // the latest round trip that has ended
}

// NewDistance returns a distance with the given time there and back. Close it after use.
func NewDistance(roundTrip time.Duration) *Distance {
	d := &Distance{roundTrip: roundTrip}
	d.closed, d.close = context.WithCancel(context.Background())
	return d
}

// Close ends all connections.
func (d *Distance) Close() {
	d.close()
	d.running.Wait()
}

// RoundTrips returns the longest chain of round trips, in which each began after the one before had
// ended. Requests that are under way together count once, and the servers' work does not count.
// With a round trip of almost no time, few requests are under way together.
func (d *Distance) RoundTrips() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.trips
}

// URL returns a URL that leads to the same server as target, across the distance.
func (d *Distance) URL(ctx context.Context, target string) (string, error) {
	u, err := url.Parse(target)
	if err != nil {
		return "", err
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	context.AfterFunc(d.closed, func() { _ = listener.Close() }) //nolint:contextcheck // it lasts until Close
	server := u.Host
	d.running.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			d.running.Go(func() { d.serve(client, server) })
		}
	})
	u.Host = listener.Addr().String()
	return u.String(), nil
}

func (d *Distance) serve(client net.Conn, address string) {
	server, err := new(net.Dialer).DialContext(d.closed, "tcp", address)
	if err != nil {
		_ = client.Close()
		return
	}
	stop := context.AfterFunc(d.closed, func() {
		_ = client.Close()
		_ = server.Close()
	})
	defer stop()
	atServer := d.RoundTrips() + 1 // TCP's handshake is a round trip too
	time.Sleep(d.roundTrip)
	d.arrive(&d.trips, atServer)
	var both sync.WaitGroup
	both.Go(func() { d.pass(client, server, &atServer, func() int { return d.trips + 1 }) })
	d.pass(server, client, &d.trips, func() int { return atServer })
	both.Wait()
}

// pass forwards bytes after half a round trip until from ends, and then closes to. tripOf is called
// with the lock held, and returns the round trip that the next bytes belong to. That number is
// noted in reached when they arrive.
func (d *Distance) pass(from, to net.Conn, reached *int, tripOf func() int) {
	type chunk struct {
		data []byte
		due  time.Time
		trip int
	}
	underWay := make(chan chunk, 4096)
	go func() {
		defer close(underWay)
		buffer := make([]byte, 32<<10)
		for {
			n, err := from.Read(buffer)
			if err != nil {
				return
			}
			d.mu.Lock()
			trip := tripOf()
			d.mu.Unlock()
			underWay <- chunk{data: slices.Clone(buffer[:n]), due: time.Now().Add(d.roundTrip / 2), trip: trip}
		}
	}()
	for c := range underWay {
		time.Sleep(time.Until(c.due))
		d.arrive(reached, c.trip)
		_, _ = to.Write(c.data) // if to has ended, the other direction closes from
	}
	_ = to.Close()
}

func (d *Distance) arrive(reached *int, trip int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	*reached = max(*reached, trip)
}
