package session

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"sync/atomic"
)

// A guard is the connection that amqp091-go reads, above TLS. amqp091-go closes the connection over
// a message whose headers it cannot read, and the broker then delivers that message again. The
// guard passes on a stand-in for such a content header, and all other bytes unchanged. What
// amqp091-go writes goes through a lateFilter.
type guard struct {
	net.Conn
	// frameSize is the negotiated size. It is 0 during the handshake, when all bytes pass.
	frameSize atomic.Int64

	out *lateFilter

	in      *bufio.Reader
	passing int64        // bytes of the current frame that are still to be read from in
	held    bytes.Buffer // the rest of the current frame, if it was taken out of in
}

// A frame has a type, a channel and the size of its payload, then the payload and an end mark.
const (
	frameStart    = 1 + 2 + 4
	frameOverhead = frameStart + 1
	contentHeader = 2 // the type of the frame with a message's properties
)

func newGuard(conn net.Conn) *guard {
	return &guard{Conn: conn, in: bufio.NewReader(conn), out: newLateFilter(conn)}
}

func (g *guard) Write(b []byte) (int, error) { return g.out.Write(b) }

func (g *guard) Read(b []byte) (int, error) {
	if g.passing == 0 && g.held.Len() == 0 {
		if err := g.nextFrame(); err != nil {
			return 0, err
		}
	}
	if g.held.Len() > 0 {
		return g.held.Read(b)
	}
	n, err := g.in.Read(b[:min(int64(len(b)), g.passing)])
	g.passing -= int64(n)
	return n, err
}

// nextFrame waits for the next frame, and either lets it pass or holds it.
func (g *guard) nextFrame() error {
	start, err := g.in.Peek(frameStart)
	if err != nil {
		return err
	}
	size, limit := int64(binary.BigEndian.Uint32(start[3:]))+frameOverhead, int(g.frameSize.Load())
	if start[0] != contentHeader || limit == 0 {
		g.passing = size
		return nil
	}
	g.held.Reset()
	if size <= int64(g.in.Size()) {
		frame, err := g.in.Peek(int(size))
		if err != nil {
			return err
		}
		if readable(frame, limit) {
			g.passing = size
			return nil
		}
	}
	// The buffer grows with the bytes that arrive, whatever size the frame claims.
	if _, err := io.CopyN(&g.held, g.in, size); err != nil {
		g.held.Reset()
		return err
	}
	if frame := g.held.Bytes(); !readable(frame, limit) {
		g.held = *bytes.NewBuffer(standIn(frame, limit)) // frees the memory of a huge frame
	}
	return nil
}
