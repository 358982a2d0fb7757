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
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/table"
)

// A headerFilter is the net.Conn that amqp091-go uses. It wraps the TLS connection or the plain
// socket. If amqp091-go cannot read a message's headers, it closes the connection, and the broker
// later delivers the same message again. To break that loop, the filter removes the unreadable
// headers from content header frames. It also renames the integer type L (see normalizeHeader), and
// marks the priority 0 (see markZeroPriority). All other incoming bytes pass unchanged. Outgoing
// bytes go through a writeFilter.
type headerFilter struct {
	net.Conn
	// frameSize is the negotiated frame_max. During the handshake it is 0, and nothing is filtered.
	frameSize     atomic.Int64
	lastContentAt atomic.Int64 // when bytes of a message were last read, in nanoseconds since 1970

	out *writeFilter

	in          *bufio.Reader
	isContent   bool         // the current frame is part of a message
	passThrough int64        // bytes of the current frame that Read has yet to pass on unchanged
	buffered    bytes.Buffer // the unread part of a frame that nextFrame has copied or sanitized
}

// A frame consists of a header (type, channel and payload size), the payload and an end byte.
const (
	frameChannelOffset = 1
	payloadSizeOffset  = 1 + 2
	frameHeaderSize    = 1 + 2 + 4
	frameOverhead      = frameHeaderSize + 1
	contentHeaderFrame = 2 // the type of the frame with a message's properties
	contentBodyFrame   = 3
)

func newHeaderFilter(conn net.Conn) *headerFilter {
	return &headerFilter{Conn: conn, in: bufio.NewReader(conn), out: newWriteFilter(conn)}
}

func (hf *headerFilter) Write(b []byte) (int, error) { return hf.out.Write(b) }

func (hf *headerFilter) Read(b []byte) (int, error) {
	if hf.passThrough == 0 && hf.buffered.Len() == 0 {
		if err := hf.nextFrame(); err != nil {
			return 0, err
		}
	}
	if hf.isContent {
		hf.lastContentAt.Store(time.Now().UnixNano())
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
	size := int64(binary.BigEndian.Uint32(start[payloadSizeOffset:])) + frameOverhead
	limit := int(hf.frameSize.Load())
	hf.isContent = start[0] == contentHeaderFrame || start[0] == contentBodyFrame
	if start[0] != contentHeaderFrame || limit == 0 {
		hf.passThrough = size
		return nil
	}
	hf.buffered.Reset()
	if size <= int64(hf.in.Size()) {
		frame, err := hf.in.Peek(int(size)) // not a copy, so Read passes on the changes to frame
		if err != nil {
			return err
		}
		if normalizeHeader(frame, limit) {
			markZeroPriority(frame)
			hf.passThrough = size
			return nil
		}
	}
	// CopyN allocates only for bytes that really arrive, even if the frame claims a huge size.
	if _, err := io.CopyN(&hf.buffered, hf.in, size); err != nil {
		hf.buffered.Reset()
		return err
	}
	if frame := hf.buffered.Bytes(); !normalizeHeader(frame, limit) {
		// Replace the whole buffer, to free the memory of a huge frame.
		hf.buffered = *bytes.NewBuffer(sanitizeHeader(frame, limit))
	}
	markZeroPriority(hf.buffered.Bytes())
	return nil
}

// droppedHeadersKey names the header in which sanitizeHeader lists the dropped headers. The name is
// random, so a publisher cannot forge the list. Because the name starts with "ladder-", the header
// is removed when the message is republished.
var droppedHeadersKey = "ladder-cut." + rand.Text()

// DroppedHeaders reports whether headers were removed from a received message because amqp091-go
// could not have read them. The summary lists these headers and their defects. The message still
// has its body and its other properties, and can be acked or rejected as usual.
func DroppedHeaders(headers amqp.Table) (summary string, dropped bool) {
	summary, dropped = headers[droppedHeadersKey].(string)
	return summary, dropped
}

// A sanitized message gets more headers when it is moved to the queue for failed messages, so
// sanitizeHeader leaves room for reservedHeaders more headers. It also leaves a quarter of
// frame_max free, or reservedBytes if that is more.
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

// readableEntries returns the table entries that amqp091-go can read, and records the others.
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
// into a frame even with the smallest frame_max.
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

// The code below decides whether amqp091-go can read a content header. It mirrors amqp091-go's
// read.go, but decodes no value and allocates nothing. FuzzHeaderFilter checks that both agree.

// A defect is the reason why amqp091-go cannot read a header.
type defect string

const (
	noDefect    defect = ""
	tooLarge    defect = "too large for a frame"
	tooDeep     defect = "nested more than 32 deep"
	tooMany     defect = "more than 8192 values"
	unknownType defect = "a value of an unknown type"
	malformed   defect = "malformed"
)

const (
	maxNesting = 32
	// flagsOffset is the position of the property flags in a content header frame, after the class,
	// the weight and the body size. Each flag, from the highest bit down, says whether a property
	// is present.
	flagsOffset      = frameHeaderSize + 2 + 2 + 8
	propertiesOffset = flagsOffset + 2
	headersIndex     = 2
)

// These pseudo-sizes stand for values of variable length.
const (
	shortPrefixed = -1 // the value begins with a one-byte length
	longPrefixed  = -4 // the value begins with a four-byte length
)

// propertySizes has the sizes of the properties, from content-type to cluster-id.
var propertySizes = [...]int{
	shortPrefixed, shortPrefixed, longPrefixed, 1, 1, shortPrefixed, shortPrefixed, shortPrefixed, shortPrefixed, 8,
	shortPrefixed, shortPrefixed, shortPrefixed, shortPrefixed,
}

// properties holds the encoded properties of a message. Absent properties are nil.
type properties [len(propertySizes)][]byte

func flagOf(property int) uint16 { return 1 << (15 - property) }

// splitValue returns the value at the start of b, and the rest. ok is false if b is too short.
func splitValue(b []byte, size int) (value, rest []byte, ok bool) {
	n := int64(size)
	switch {
	case len(b) < -size:
		return nil, nil, false
	case size == shortPrefixed:
		n = 1 + int64(b[0])
	case size == longPrefixed:
		n = 4 + int64(binary.BigEndian.Uint32(b))
	}
	if n > int64(len(b)) {
		return nil, nil, false
	}
	return b[:n], b[n:], true
}

// parse fills p from a content header frame. It returns false if the frame is truncated.
func (p *properties) parse(frame []byte) bool {
	if len(frame) <= propertiesOffset {
		return false
	}
	flags := binary.BigEndian.Uint16(frame[flagsOffset:])
	rest := frame[propertiesOffset : len(frame)-1]
	ok := true
	for i := 0; ok && i < len(p); i++ {
		if flags&flagOf(i) != 0 {
			p[i], rest, ok = splitValue(rest, propertySizes[i])
		}
	}
	return ok
}

// headers returns the encoded entries of the headers table, without its length prefix.
func (p *properties) headers() []byte {
	if p[headersIndex] == nil {
		return nil
	}
	return p[headersIndex][4:]
}

// normalizeHeader changes the type L to l in a content header frame, in place, and reports whether
// amqp091-go can then read the whole frame. RabbitMQ reads both types as a signed 64-bit integer,
// but amqp091-go knows only l. Python's kombu sends L for each integer that exceeds 32 bits.
func normalizeHeader(frame []byte, frameSize int) (isReadable bool) {
	var p properties
	return len(frame) <= frameSize && p.parse(frame) && checkValues(p.headers(), true, 0) == noDefect
}

// checkValues returns the first defect in the encoded contents of a table or an array.
func checkValues(b []byte, isTable bool, depth int) (found defect) {
	if depth > maxNesting {
		return tooDeep
	}
	for n := 0; len(b) > 0 && found == noDefect; n++ {
		if n == table.MaxElements {
			return tooMany
		}
		if isTable {
			_, b, _ = splitValue(b, shortPrefixed) // skip the name; skipValue reports a truncated entry
		}
		b, found = skipValue(b, depth)
	}
	return found
}

// skipValue checks the value at the start of b, which begins with a type byte, and changes each
// type L in that value to l. It returns the bytes after the value, or nil if it cannot tell where
// the value ends.
func skipValue(b []byte, depth int) (rest []byte, found defect) {
	if len(b) == 0 {
		return nil, malformed
	}
	var size int
	switch b[0] {
	case 'V':
	case 't', 'b', 'B':
		size = 1
	case 's', 'u':
		size = 2
	case 'I', 'i', 'f':
		size = 4
	case 'D':
		size = 5
	case 'l', 'd', 'T':
		size = 8
	case 'L':
		b[0] = 'l'
		size = 8
	case 'S', 'x', 'A', 'F':
		size = longPrefixed
	default:
		return nil, unknownType
	}
	value, rest, ok := splitValue(b[1:], size)
	switch {
	case !ok:
		return nil, malformed
	case b[0] == 'A' || b[0] == 'F':
		return rest, checkValues(value[4:], b[0] == 'F', depth+1)
	}
	return rest, noDefect
}
