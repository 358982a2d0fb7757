package session

import (
	"bufio"
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync/atomic"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/table"
)

// A headerFilter is the net.Conn between amqp091-go and TLS or the socket. amqp091-go closes the
// connection if it cannot read a message's headers, and the broker then delivers the same message
// again. To break that loop, the filter removes the unreadable headers from content header frames.
// It passes all other incoming bytes unchanged. Outgoing bytes go through a closedChannelFilter.
type headerFilter struct {
	net.Conn
	// frameSize is the negotiated frame_max. During the handshake it is 0, and nothing is filtered.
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

// droppedHeadersKey is the name of the header in which sanitizeHeader lists the headers that it has
// dropped. The name is random, so a publisher cannot forge it. Like all headers that start with
// "ladder-", it is removed when the message is republished.
var droppedHeadersKey = "ladder-cut." + rand.Text()

// DroppedHeaders reports whether headers were removed from a received message because amqp091-go
// could not have read them. summary names these headers and their defects. The message still has
// its body and its other properties, and can be acked or rejected as usual.
func Cut(headers amqp.Table) (summary string, dropped bool) {
	summary, dropped = headers[droppedHeadersKey].(string)
	return summary, dropped
}

// A sanitized message gets more headers when it is moved to a failed queue. sanitizeHeader leaves
// room for them: reservedHeaders entries, and a quarter of the frame but at least reservedBytes.
const (
	reservedBytes   = 2048
	reservedHeaders = 128
)

// sanitizeHeader returns a readable version of an unreadable content header frame. It drops the
// headers that have a defect, and then the largest headers until the rest fit.
func sanitizeHeader(frame []byte, frameSize int) []byte {
	if len(frame) <= propertiesOffset {
		return frame // too short to repair: even the fixed fields are incomplete
	}
	var p properties
	var dropped dropSummary
	if !p.parse(frame) {
		dropped.add("the last properties", malformed)
	}
	entries := readableEntries(p.headers(), &dropped)
	p[headersIndex] = nil
	room := frameSize - max(frameSize/4, reservedBytes) - len(slices.Concat(p[:]...))
	slices.SortStableFunc(entries, func(a, b []byte) int { return cmp.Compare(len(a), len(b)) })
	var headers []byte
	for i, entry := range entries {
		switch {
		case i >= table.MaxElements-reservedHeaders:
			dropped.addEntry(entry, tooMany)
		case len(headers)+len(entry) > room:
			dropped.addEntry(entry, tooLarge)
		default:
			headers = append(headers, entry...)
		}
	}
	headers = append(append(headers, byte(len(droppedHeadersKey))), droppedHeadersKey...)
	headers = appendLongPrefixed(append(headers, 'S'), []byte(dropped.String()))
	p[headersIndex] = appendLongPrefixed(nil, headers)

	var flags uint16
	for i := range p {
		if p[i] != nil {
			flags |= flagOf(i)
		}
	}
	payload := slices.Concat(frame[frameHeaderSize:flagsOffset], binary.BigEndian.AppendUint16(nil, flags), slices.Concat(p[:]...))
	return append(appendLongPrefixed(slices.Clone(frame[:3]), payload), frame[len(frame)-1])
}

func appendLongPrefixed(b, value []byte) []byte {
	return append(binary.BigEndian.AppendUint32(b, uint32(len(value))), value...)
}

// readableEntries returns the table entries that amqp091-go can read, and adds the rest to dropped.
func readableEntries(b []byte, dropped *dropSummary) (entries [][]byte) {
	for len(b) > 0 {
		_, value, _ := splitValue(b, shortPrefixed)
		rest, found := skipValue(value, 0)
		entry := b[:len(b)-len(rest)]
		switch {
		case found == noDefect:
			entries = append(entries, entry)
		case rest == nil:
			dropped.addEntry(entry, found+", with all headers after it")
		default:
			dropped.addEntry(entry, found)
		}
		b = rest
	}
	return entries
}

// A dropSummary describes the dropped headers. It names only the first few, so that its text fits
// into the smallest frame.
type dropSummary struct {
	listed   []string
	unlisted int
}

const maxListedDrops = 3

func (c *dropSummary) add(what string, why defect) {
	c.listed = append(c.listed, fmt.Sprintf("%s (%s)", what, why))
}

func (c *dropSummary) addEntry(entry []byte, why defect) {
	if len(c.listed) == maxListedDrops {
		c.unlisted++
		return
	}
	name := entry[1:min(len(entry), 1+int(entry[0]))]
	c.add(fmt.Sprintf("%.32q of %d bytes", name, len(entry)), why)
}

func (c *dropSummary) String() string {
	text := cmp.Or(strings.Join(c.listed, ", "), "bytes after the properties ("+string(tooLarge)+")")
	if c.unlisted > 0 {
		return fmt.Sprintf("%s and %d more", text, c.unlisted)
	}
	return text
}
