package session

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"math"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/testwait"
)

const smallestFrame, usualFrame = 4096, 128 << 10

func frameOf(kind, channel byte, payload ...[]byte) []byte {
	return append(appendLongPrefixed([]byte{kind, 0, channel}, slices.Concat(payload...)), 0xCE)
}

func methodOf(channel, class, method byte, arguments ...byte) []byte {
	return frameOf(1, channel, []byte{0, class, 0, method}, arguments)
}

// headerOf returns the content header of a message with a body of four bytes.
func headerOf(flagsAndProperties []byte) []byte {
	return frameOf(contentHeaderFrame, 1, []byte{0, 60, 0, 0, 0, 0, 0, 0, 0, 0, 0, 4}, flagsAndProperties)
}

// withHeaders returns the flags and properties of a message with these headers and the ID "id".
func withHeaders(entries ...[]byte) []byte {
	return append(appendLongPrefixed([]byte{0x20, 0x80}, slices.Concat(entries...)), "\x02id"...)
}

func entryOf(name string, value []byte) []byte {
	return slices.Concat([]byte{byte(len(name))}, []byte(name), value)
}

func textOf(size int) []byte { return appendLongPrefixed([]byte{'S'}, make([]byte, size)) }

func nested(depth int) []byte {
	value := []byte{'V'}
	for range depth {
		value = appendLongPrefixed([]byte{'A'}, value)
	}
	return value
}

func arrayOf(n int) []byte { return appendLongPrefixed([]byte{'A'}, bytes.Repeat([]byte{'V'}, n)) }

func manyEntries(n int) (entries []byte) {
	for i := range n {
		entries = append(entries, entryOf(fmt.Sprint("header", i), []byte{'V'})...)
	}
	return entries
}

// get has amqp091-go read a message with this content header from a scripted broker.
func get(tb testing.TB, header []byte, frameSize int, filtered bool) (amqp.Delivery, error) {
	tb.Helper()
	client, server := net.Pipe()
	defer func() { _ = client.Close() }()
	answers := [][]byte{ // to start-ok, tune-ok, open, channel.open and get
		methodOf(0, 10, 30, append(binary.BigEndian.AppendUint32([]byte{0, 9}, uint32(frameSize)), 0, 0)...),
		nil,
		methodOf(0, 10, 41, 0),
		methodOf(1, 20, 11, 0, 0, 0, 0),
		slices.Concat(methodOf(1, 60, 71, []byte{7: 1, 14: 0}...), header, frameOf(3, 1, []byte("body"))),
	}
	go func() {
		_, _ = io.CopyN(io.Discard, server, 8)
		_, _ = server.Write(methodOf(0, 10, 10, []byte("\x00\x09\x00\x00\x00\x00\x00\x00\x00\x05PLAIN\x00\x00\x00\x05en_US")...))
		for _, answer := range answers {
			start := make([]byte, frameHeaderSize)
			_, _ = io.ReadFull(server, start)
			_, _ = io.CopyN(io.Discard, server, int64(binary.BigEndian.Uint32(start[3:]))+1)
			if answer != nil {
				_, _ = server.Write(answer)
			}
		}
	}()
	require.NoError(tb, client.SetDeadline(time.Now().Add(testwait.Limit)))
	hf, socket := newHeaderFilter(client), client
	if filtered {
		socket = hf
	}
	conn, err := amqp.Open(socket, amqp.Config{SASL: []amqp.Authentication{&amqp.PlainAuth{}}, Locale: "en_US", FrameSize: frameSize})
	require.NoError(tb, err)
	hf.frameSize.Store(int64(frameSize))
	ch, err := conn.Channel()
	require.NoError(tb, err)
	d, _, err := ch.Get("queue", true)
	return d, err
}

var headerCases = map[string]struct {
	entries []byte
	cut     string // "" if amqp091-go reads it
}{
	"fills the frame": {entryOf("h", textOf(usualFrame-48)), ""},
	"one byte more":   {entryOf("h", textOf(usualFrame-47)), `"h" of 131032 bytes (too large for a frame)`},
	"32 deep":         {entryOf("h", nested(32)), ""},
	"33 deep":         {entryOf("h", nested(33)), "nested more than 32 deep"},
	"8192 values":     {entryOf("h", arrayOf(8192)), ""},
	"8193 values":     {entryOf("h", arrayOf(8193)), "more than 8192 values"},
	"8192 headers":    {manyEntries(8190), ""},
	"8193 headers":    {manyEntries(8191), "(more than 8192 values) and 126 more"},
	"large table":     {entryOf("h", appendLongPrefixed([]byte{'F'}, manyEntries(8193))), "more than 8192 values"},
	"L before a flaw": {entryOf("h", appendLongPrefixed([]byte{'A'}, []byte("L12345678?"))), "(a value of an unknown type)"},
	"truncated L":     {entryOf("h", appendLongPrefixed([]byte{'A'}, []byte("L1234567"))), "(malformed)"},
	"unknown inside":  {entryOf("h", appendLongPrefixed([]byte{'A'}, []byte("?"))), "(a value of an unknown type)"},
	"unknown":         {entryOf("h", []byte("?")), "unknown type, with all headers after it"},
	"negative size":   {entryOf("h", []byte("x\xff\xff\xff\xff")), "malformed, with all headers after it"},
	"all types":       {entryOf("h", appendLongPrefixed([]byte{'A'}, []byte("Vt1b1B1s12u12I1234i1234f1234D12345l12345678d12345678T12345678x\x00\x00\x00\x011"))), ""},
	"forged mark":     {entryOf("ladder-cut.", textOf(3)), ""},
}

func between(entries []byte) []byte {
	return withHeaders(entryOf("first", []byte{'V'}), entries, entryOf("end", []byte{'V'}))
}

func TestHeaderFilterDropsUnreadableHeaders(t *testing.T) {
	t.Parallel()
	for name, c := range headerCases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			header := headerOf(between(c.entries))
			plain, err := get(t, header, usualFrame, false)
			require.Equal(t, c.cut != "", err != nil, "without the filter: %v", err)
			d, err := get(t, header, usualFrame, true)
			require.NoError(t, err)
			what, cut := DroppedHeaders(d.Headers)
			require.Equal(t, c.cut != "", cut)
			assert.Contains(t, what, c.cut)
			assert.Equal(t, "id body", d.MessageId+" "+string(d.Body))
			assert.Contains(t, d.Headers, "first")
			_, last := d.Headers["end"]
			assert.Equal(t, !strings.Contains(c.cut, "after it"), last)
			if !cut {
				assert.Equal(t, plain.Headers, d.Headers)
			}
		})
	}
}

// wideIntegers returns headers with integers of type L at each kind of place, and what they mean.
// The other bytes "L" are no types.
func wideIntegers() (entries []byte, want amqp.Table) {
	wide := func(n int64) []byte { return binary.BigEndian.AppendUint64([]byte{'L'}, uint64(n)) }
	array := appendLongPrefixed([]byte{'A'}, slices.Concat(wide(math.MinInt64), wide(math.MaxInt64)))
	entries = slices.Concat(
		entryOf("L", []byte("LLLLLLLLL")),
		entryOf("text", appendLongPrefixed([]byte{'S'}, []byte("L12345678"))),
		entryOf("table", appendLongPrefixed([]byte{'F'}, slices.Concat(entryOf("n", wide(-1)), entryOf("array", array)))),
	)
	return entries, amqp.Table{
		"L":     int64(0x4c4c4c4c4c4c4c4c),
		"text":  "L12345678",
		"table": amqp.Table{"n": int64(-1), "array": []any{int64(math.MinInt64), int64(math.MaxInt64)}},
	}
}

func TestHeaderFilterReadsTypeLAsInt64(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		other     []byte
		isDropped bool
	}{
		"in a small frame":            {},
		"in a frame beyond a buffer":  {other: entryOf("h", textOf(9000))},
		"in a frame beyond frame_max": {other: entryOf("h", textOf(usualFrame)), isDropped: true},
		"after an unreadable header":  {other: entryOf("h", nested(33)), isDropped: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			entries, want := wideIntegers()
			header := headerOf(withHeaders(c.other, entries))
			_, err := get(t, header, usualFrame, false)
			require.Error(t, err, "without the filter")
			d, err := get(t, header, usualFrame, true)
			require.NoError(t, err)
			assert.Subset(t, d.Headers, want)
			_, dropped := DroppedHeaders(d.Headers)
			assert.Equal(t, c.isDropped, dropped)
		})
	}
}

// A source is a connection that can only be read.
type source struct {
	net.Conn
	from io.Reader
}

func (s source) Read(b []byte) (int, error) { return s.from.Read(b) }

func filtering(from io.Reader, frameSize int) *headerFilter {
	hf := newHeaderFilter(source{from: from})
	hf.frameSize.Store(int64(frameSize))
	return hf
}

func TestHeaderFilterPassesOtherFramesInAnyPieces(t *testing.T) {
	t.Parallel()
	bad := headerOf(between(entryOf("h", nested(33))))
	good := slices.Concat(frameOf(8, 0), headerOf(between(entryOf("h", textOf(9000)))), frameOf(3, 1, bad), headerOf(between(nil)))
	want := slices.Concat(good, sanitizeHeader(bad, usualFrame), good)
	// The stream ends within a frame, of which nothing may pass.
	stream := slices.Concat(good, bad, good, bad[:50])
	for _, from := range []io.Reader{bytes.NewReader(stream), iotest.OneByteReader(bytes.NewReader(stream))} {
		got, err := io.ReadAll(filtering(from, usualFrame))
		require.NoError(t, err)
		assert.Equal(t, want, got)
	}
}

// FuzzHeaderFilter checks that amqp091-go reads every message through the header filter.
func FuzzHeaderFilter(f *testing.F) {
	for _, c := range headerCases {
		if len(c.entries) < smallestFrame {
			f.Add(between(c.entries), uint16(0))
		}
	}
	wide, _ := wideIntegers()
	f.Add(between(wide), uint16(0))
	f.Add(between(nil), uint16(smallestFrame))
	f.Add(append([]byte{0xFF, 0xFF, 1, 'a', 1, 'b', 0, 0, 0, 0}, bytes.Repeat([]byte{0xFF}, 2*smallestFrame)...), uint16(0))
	f.Fuzz(func(t *testing.T, properties []byte, padding uint16) {
		if len(properties) < 2 {
			return // it has no flags
		}
		header := headerOf(append(slices.Clone(properties), make([]byte, padding)...))
		d, err := get(t, header, smallestFrame, true)
		require.NoError(t, err)
		assert.Equal(t, "body", string(d.Body))
		_, cut := DroppedHeaders(d.Headers)
		assert.Equal(t, !normalizeHeader(header, smallestFrame), cut)
	})
}

// BenchmarkHeaderFilter reads a delivery with ten headers and a body of 1 KiB.
func BenchmarkHeaderFilter(b *testing.B) {
	message := slices.Concat(methodOf(1, 60, 60, make([]byte, 80)...), headerOf(withHeaders(manyEntries(10))), frameOf(3, 1, make([]byte, 1024)))
	from, to := bytes.NewReader(nil), make([]byte, len(message))
	hf := filtering(from, usualFrame)
	b.ReportAllocs()
	for b.Loop() {
		from.Reset(message)
		if _, err := io.ReadFull(hf, to); err != nil {
			b.Fatal(err)
		}
	}
}
