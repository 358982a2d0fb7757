package session

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"slices"
	"testing"
	"testing/iotest"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// absent stands for a property that a message lacks.
const absent = -1

// rankedHeader returns a content header with these properties, between a header and a message ID
// that both hold text. A negative mode or priority is absent.
func rankedHeader(mode, priority int16, text []byte) []byte {
	flags := uint16(0x2080)
	encoded := appendLongPrefixed(nil, entryOf("h", appendLongPrefixed([]byte{'S'}, text)))
	if mode >= 0 {
		flags |= 0x1000
		encoded = append(encoded, byte(mode))
	}
	if priority >= 0 {
		flags |= 0x0800
		encoded = append(encoded, byte(priority))
	}
	id := text[:min(len(text), 255)]
	return headerOf(slices.Concat(binary.BigEndian.AppendUint16(nil, flags), encoded, []byte{byte(len(id))}, id))
}

// written returns what a writeFilter makes of frames that it gets in pieces of the given size.
func written(t *testing.T, frames []byte, size int) []byte {
	t.Helper()
	var got bytes.Buffer
	f := newWriteFilter(&got)
	sent := slices.Concat([]byte("AMQP\x00\x00\x09\x01"), frames)
	for piece := range slices.Chunk(sent, size) {
		n, err := f.Write(piece)
		require.NoError(t, err)
		require.Len(t, piece, n)
	}
	require.Equal(t, frames, sent[protocolHeaderSize:], "a writer must not change its argument")
	return got.Bytes()[protocolHeaderSize:]
}

func TestZeroPriorityIsReceived(t *testing.T) {
	t.Parallel()
	const fillsTheFrame = usualFrame - 291
	require.Len(t, rankedHeader(2, 0, make([]byte, fillsTheFrame)), usualFrame)
	for _, size := range []int{0, 9000, fillsTheFrame, usualFrame} {
		for _, mode := range []int16{absent, 1, 2} {
			for _, priority := range []int16{absent, 0, 1, 255} {
				d, err := get(t, rankedHeader(mode, priority, make([]byte, size)), usualFrame, true)
				require.NoError(t, err)
				assert.Equal(t, priority == 0, HasZeroPriority(&d))
				assert.EqualValues(t, max(priority, 0), d.Priority)
				assert.EqualValues(t, max(mode, 0), DeliveryMode(&d))
				assert.Len(t, d.MessageId, min(size, 255))
				_, cut := DroppedHeaders(d.Headers)
				assert.Equal(t, size == usualFrame, cut)
				assert.Len(t, d.Headers, 1)
			}
		}
	}
}

func TestSetZeroPriorityKeepsAHigherOne(t *testing.T) {
	t.Parallel()
	msg := amqp.Publishing{DeliveryMode: amqp.Persistent, Priority: 3}
	SetZeroPriority(&msg)
	assert.Equal(t, amqp.Publishing{DeliveryMode: amqp.Persistent, Priority: 3}, msg)
}

// FuzzWriteFilter checks that a marked message gets the priority 0, and that all other bytes pass
// unchanged, however the writes divide them.
func FuzzWriteFilter(f *testing.F) {
	marked := amqp.Publishing{DeliveryMode: amqp.Persistent}
	SetZeroPriority(&marked)
	markedHeader := func(text []byte) []byte {
		return rankedHeader(int16(marked.DeliveryMode), int16(marked.Priority), text)
	}
	for size := range uint16(100) {
		f.Add(markedHeader(nil), int16(size%4)-1, int16(size%3)-1, size)
	}
	f.Add(make([]byte, 9000), int16(2), int16(9), uint16(4095))
	f.Add([]byte{}, int16(2), int16(1), uint16(4095))
	f.Fuzz(func(t *testing.T, text []byte, mode, priority int16, size uint16) {
		// No publisher of ours sends a mode over 2, and text can look like anything.
		others := slices.Concat(
			methodOf(1, 60, 40, text...),
			rankedHeader(mode%3, priority, text),
			frameOf(contentBodyFrame, 1, text),
			frameOf(8, 0),
			headerOf(slices.Concat([]byte{0xE7, 0xFF}, text)), // neither mode nor priority
			frameOf(contentHeaderFrame, 1),
		)
		require.Equal(t, others, written(t, others, 1+int(size)))

		zero := rankedHeader(2, 0, text)
		sent := slices.Concat(markedHeader(text), others, markedHeader(text), markedHeader(text))
		require.Equal(t, slices.Concat(zero, others, zero, zero), written(t, sent, 1+int(size)))
	})
}

// FuzzReadFilter checks that normalized frames pass unchanged, unless they have the priority 0. For
// those, amqp091-go must read the same message as without the filter, except for the mark.
func FuzzReadFilter(f *testing.F) {
	for _, mode := range []int16{absent, 1, 2} {
		for _, priority := range []int16{absent, 0, 4} {
			for _, text := range [][]byte{rankedHeader(2, 0, nil), make([]byte, 5000)} {
				header := rankedHeader(mode, priority, text)
				f.Add(header[flagsOffset : len(header)-1])
			}
		}
	}
	f.Fuzz(func(t *testing.T, properties []byte) {
		header := headerOf(properties)
		if !normalizeHeader(header, usualFrame) {
			return // FuzzHeaderFilter covers those
		}
		plain, err := get(t, header, usualFrame, false)
		require.NoError(t, err)
		isZero := properties[0]&0x08 != 0 && plain.Priority == 0

		others := slices.Concat(frameOf(contentBodyFrame, 1, header), methodOf(1, 60, 60, header...), frameOf(8, 0))
		stream := slices.Concat(header, others)
		for _, from := range []io.Reader{bytes.NewReader(stream), iotest.OneByteReader(bytes.NewReader(stream))} {
			got, err := io.ReadAll(filtering(from, usualFrame))
			require.NoError(t, err)
			require.Equal(t, others, got[len(header):])
			if !isZero {
				require.Equal(t, header, got[:len(header)])
			}
		}
		if !isZero || plain.DeliveryMode > amqp.Persistent {
			return
		}
		d, err := get(t, header, usualFrame, true)
		require.NoError(t, err)
		require.True(t, HasZeroPriority(&d))
		d.DeliveryMode = DeliveryMode(&d)
		d.Acknowledger, plain.Acknowledger = nil, nil
		require.Equal(t, fmt.Sprint(plain), fmt.Sprint(d)) // as text, because a header can be NaN
	})
}
