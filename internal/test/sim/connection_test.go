package sim_test

import (
	"bufio"
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/test/protocol"
)

// This file has the fake broker's end of a connection.

// A client is a program that connects to the broker: the publisher, or one run of a consumer.
type client struct {
	name      string
	stopping  bool // its orderly stop has begun
	stopBegan time.Time
	stopEnded time.Time     // when Run returned
	dead      bool          // its process has been killed
	died      chan struct{} // closed when the dead process has lost its connections
	onlyNode  string        // if set, the client can dial no other node
	readRate  int           // if set, the bytes that reach the client in a second
}

type connection struct {
	broker   *broker
	client   *client
	node     string // the host that was dialed
	socket   net.Conn
	channels map[uint16]*channel
	unread   []protocol.Frame // wait for credit, the oldest first
	delayed  []protocol.Frame // wait for broker.roundTrip, the oldest first
	unsent   []byte
	answered time.Time  // when a publish last got its ack or nack
	expired  bool       // the login may no longer publish or bind
	changed  *sync.Cond // of unsent and closed
	closed   bool
	failed   bool   // the broker has sent connection.close
	blocked  bool   // by an alarm
	stall    period // of the network, on the way to the broker
	resets   bool   // closing the client's socket discards what it has not sent
}

// A clientSocket is the client's end of a connection.
type clientSocket struct {
	net.Conn
	connection *connection
}

// SetLinger is the method of a TCP socket.
func (s clientSocket) SetLinger(seconds int) error {
	c := s.connection
	c.broker.update(func() { c.resets = seconds == 0 })
	return nil
}

// dialer returns the function with which a client connects. It opens no real socket.
func (b *broker) dialer(from *client) session.DialFunc {
	return func(_ context.Context, _, address string) (net.Conn, error) {
		b.mu.Lock()
		defer b.mu.Unlock()
		node, _, _ := net.SplitHostPort(address)
		reachable := from.onlyNode == "" || from.onlyNode == node
		if b.down.active() || !reachable || from.dead {
			return nil, errors.New("the broker is down")
		}
		near, far := net.Pipe()
		c := &connection{broker: b, client: from, node: node, socket: far, channels: map[uint16]*channel{}, changed: sync.NewCond(b.mu)}
		b.connections = append(b.connections, c)
		go c.read()
		go c.write()
		return clientSocket{near, c}, nil
	}
}

func (c *connection) isCutOff() bool { return c.node == c.broker.cutNode }

func (c *connection) read() {
	b := c.broker
	defer b.update(func() {
		switch {
		case c.client.dead: // see simulation.kill
		case c.stall.active() && !c.resets: // the client's kernel still sends the rest
			b.after(c.stall.remaining()+b.confirmDelay+time.Second, c.close)
		default:
			c.close()
		}
	})
	r := bufio.NewReader(c.socket)
	if _, err := r.Discard(len(protocol.Header)); err != nil {
		return
	}
	b.update(func() {
		properties := protocol.LongString(protocol.Encode("version", protocol.FieldString, protocol.LongString(b.version)))
		c.channel(0).send(protocol.ConnectionStart, protocol.Major, protocol.Minor, properties, protocol.LongString("PLAIN"), protocol.LongString("en_US"))
	})
	for {
		f, err := protocol.ReadFrame(r)
		if err != nil {
			return
		}
		var busy time.Duration
		b.update(func() {
			before := b.load.commands
			c.unread = append(c.unread, f)
			c.readOn()
			if work := time.Duration(b.load.commands-before) * b.commandTime; work > 0 {
				busy = b.storeBusy.add(work)
			}
		})
		time.Sleep(busy)
	}
}

// write sends frames without holding the lock, because a net.Pipe has no buffer.
func (c *connection) write() {
	for {
		frames := c.takeUnsent()
		for rate := c.client.readRate; rate > 0 && len(frames) > rate; frames = frames[rate:] {
			if _, err := c.socket.Write(frames[:rate]); err != nil {
				return
			}
			time.Sleep(time.Second)
		}
		if _, err := c.socket.Write(frames); err != nil {
			return
		}
	}
}

func (c *connection) takeUnsent() (p []byte) {
	c.broker.mu.Lock()
	defer c.broker.mu.Unlock()
	for len(c.unsent) == 0 && !c.closed {
		c.changed.Wait()
	}
	p, c.unsent = c.unsent, nil
	return p
}

func (c *connection) send(f protocol.Frame) {
	c.delayed = append(c.delayed, f)
	sendOldest := func() {
		c.unsent, c.delayed = c.delayed[0].AppendTo(c.unsent), c.delayed[1:]
		c.changed.Signal()
	}
	if c.broker.roundTrip > 0 {
		c.broker.after(c.broker.roundTrip, sendOldest)
	} else {
		sendOldest()
	}
}

func (c *connection) channel(id uint16) *channel {
	if c.channels[id] == nil {
		c.channels[id] = &channel{broker: c.broker, connection: c, id: id}
	}
	return c.channels[id]
}

// close ends the connection without a handshake. Frames on their way are lost.
func (c *connection) close() {
	c.closed = true
	c.changed.Signal()
	_ = c.socket.Close()
	for _, id := range slices.Sorted(maps.Keys(c.channels)) {
		c.channels[id].close()
	}
}
