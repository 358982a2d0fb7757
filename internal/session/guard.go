package session

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"sync/atomic"
)

// A headerFilter is the net.Conn between amqp091-go and TLS or the socket. amqp091-go closes the
// connection if it cannot read a message's headers, and the broker then delivers the same message
// again. To break that loop, the filter removes the unreadable headers from content header frames.
// It passes all other incoming bytes unchanged. Outgoing bytes go through a closedChannelFilter.
type headerFilter struct {
	net.Conn
	// frameSize is the negotiated frame_max. It is 0 during the handshake, when nothing is
	// filtered.
	frameSize atomic.Int64

	out *closedChannelFilter

	in          *bufio.Reader
	passThrough int64        // bytes of the current frame that Read has yet to pass on unchanged
	buffered    bytes.Buffer // the unread part of a frame that nextFrame has copied or sanitized
}

// A frame consists of a header (type, channel and payload size), the payload and an end byte.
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

// nextFrame waits for the next frame. If the frame is a content header that is unreadable, or too
// large to peek at, nextFrame puts a readable version into hf.buffered. Otherwise it sets
// hf.passThrough.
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
	// CopyN allocates only for bytes that really arrive, even if the frame claims a huge size.
	if _, err := io.CopyN(&hf.buffered, hf.in, size); err != nil {
		hf.buffered.Reset()
		return err
	}
	if frame := hf.buffered.Bytes(); !isReadable(frame, limit) {
		// Replace the whole buffer, to free the memory of a huge frame.
		hf.buffered = *bytes.NewBuffer(sanitizeHeader(frame, limit))
	}
	return nil
}
