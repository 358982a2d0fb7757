package brokertest

import (
	"encoding/binary"
	"io"
)

// Traffic counts the AMQP methods that have passed a [FaultProxy].
type Traffic struct {
	// Calls are the methods of clients, with and without an answer.
	Calls int
	// Answers are the methods of the broker. A client has made at most as many round trips.
	Answers int
	// Channels are the channels that clients have opened.
	Channels int
	// Refusals are the channels and connections that the broker has closed. It logs an error for each.
	Refusals int
}

// Since returns the traffic after an earlier count.
func (t Traffic) Since(earlier Traffic) Traffic {
	return Traffic{t.Calls - earlier.Calls, t.Answers - earlier.Answers, t.Channels - earlier.Channels, t.Refusals - earlier.Refusals}
}

// Traffic returns the traffic so far. Only connections that began after the first call are counted.
func (p *FaultProxy) Traffic() Traffic {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.traffic == nil {
		p.traffic = new(Traffic)
	}
	return *p.traffic
}

// counted returns the bytes of the broker, and counts its frames.
func (p *FaultProxy) counted(server io.Reader) io.Reader {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.traffic == nil {
		return server
	}
	return &frameReader{from: server, examine: func(frame []byte) {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.traffic.add(Downstream, frame)
	}}
}

// The classes and numbers of some methods.
const (
	connectionClose = 10<<16 | 50
	channelOpen     = 20<<16 | 10
	channelClose    = 20<<16 | 40
)

// add counts a frame, unless t is nil.
func (t *Traffic) add(d Direction, frame []byte) {
	const methodFrame = 1
	if t == nil || frame[0] != methodFrame {
		return
	}
	method := binary.BigEndian.Uint32(frame[7:])
	if d == Upstream {
		t.Calls++
	} else {
		t.Answers++
	}
	switch {
	case method == channelOpen:
		t.Channels++
	case d == Downstream && (method == channelClose || method == connectionClose):
		t.Refusals++
	}
}
