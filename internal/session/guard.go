package session

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"sync/atomic"
)

// A headerFilter is the connection that amqp091-go reads, above TLS. amqp091-go closes the connection over
// a message whose headers it cannot read, and the broker then delivers that message again. The
// guard passes on a stand-in for such a content header, and all other bytes unchanged. What
// amqp091-go writes goes through a closedChannelFilter.
type headerFilter struct {
	net.Conn
	// frameSize is the negotiated size. It is 0 during the handshake, when all bytes pass.
	frameSize atomic.Int64

	out *closedChannelFilter

	in          *bufio.Reader
	passThrough int64        // bytes of the current frame that are still to be read from in
	buffered    bytes.Buffer // the rest of the current frame, if it was taken out of in
}

// A frame has a type, a channel and the size of its payload, then the payload and an end mark.
const (
	frameHeaderSize    = 1 + 2 + 4
	frameOverhead      = frameHeaderSize + 1
	contentHeaderFrame = 2 // the type of the frame with a message's properties
)

func newHeaderFilter(conn net.Conn) *headerFilter {
	return &headerFilter{Conn: conn, in: bufio.NewReader(conn), out: newClosedChannelFilter(conn)}
}

func (hf *headerFilter) Write(b []byte) (int, error) { return hf.out.Write(b) }

func (hf *headerFilter) Read(b []byte) (int, error) {
	if hf.passThrough == 0 && hf.buffered.Len() == 0 {
		if err := hf.nextFrame(); err != nil {
			return 0, err
		}
	}
	if hf.buffered.Len() > 0 {
		return hf.buffered.Read(b)
	}
	n, err := hf.in.Read(b[:min(int64(len(b)), hf.passThrough)])
	hf.passThrough -= int64(n)
	return n, err
}

// nextFrame waits for the next frame, and either lets it pass or holds it.
func (hf *headerFilter) nextFrame() error {
	start, err := hf.in.Peek(frameHeaderSize)
	if err != nil {
		return err
	}
	size, limit := int64(binary.BigEndian.Uint32(start[3:]))+frameOverhead, int(hf.frameSize.Load())
	if start[0] != contentHeaderFrame || limit == 0 {
		hf.passThrough = size
		return nil
	}
	hf.buffered.Reset()
	if size <= int64(hf.in.Size()) {
		frame, err := hf.in.Peek(int(size))
		if err != nil {
			return err
		}
		if isReadable(frame, limit) {
			hf.passThrough = size
			return nil
		}
	}
	// The buffer grows with the bytes that arrive, whatever size the frame claims.
	if _, err := io.CopyN(&hf.buffered, hf.in, size); err != nil {
		hf.buffered.Reset()
		return err
	}
	if frame := hf.buffered.Bytes(); !isReadable(frame, limit) {
		hf.buffered = *bytes.NewBuffer(sanitizeHeader(frame, limit)) // frees the memory of a huge frame
	}
	return nil
}
