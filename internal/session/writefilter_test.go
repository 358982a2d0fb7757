package session

import (
	"bytes"
	"io"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWriteFilterDropsLateFrames(t *testing.T) {
	t.Parallel()
	open, closeOk := func(ch byte) []byte { return methodOf(ch, 20, 10, 0) }, methodOf(1, 20, 41)
	bind := func(ch byte) []byte { return methodOf(ch, 50, 20, []byte("queue")...) }
	body := frameOf(3, 1, slices.Concat(closeOk, open(1))) // a message may look like frames
	header, heartbeat := []byte("AMQP\x00\x00\x09\x01"), frameOf(8, 0)
	sent := slices.Concat(header, open(1), open(2), body, bind(1), closeOk, bind(1), heartbeat, body, bind(2), open(1), bind(1), heartbeat)
	want := slices.Concat(header, open(1), open(2), body, bind(1), closeOk, heartbeat, bind(2), open(1), bind(1), heartbeat)
	for size := 1; size <= len(sent); size++ {
		var got bytes.Buffer
		f := newWriteFilter(&got)
		for part := range slices.Chunk(sent, size) {
			n, err := f.Write(part)
			require.NoError(t, err)
			require.Len(t, part, n)
		}
		require.Equal(t, want, got.Bytes(), "in writes of %d bytes", size)
	}
}

// BenchmarkWriteFilter writes a message with ten headers and a body of 1 KiB.
func BenchmarkWriteFilter(b *testing.B) {
	message := slices.Concat(methodOf(1, 60, 40, make([]byte, 80)...), headerOf(withHeaders(manyEntries(10))), frameOf(3, 1, make([]byte, 1024)))
	f := newWriteFilter(io.Discard)
	f.remaining = 0 // no protocol header
	b.ReportAllocs()
	for b.Loop() {
		if _, err := f.Write(message); err != nil {
			b.Fatal(err)
		}
	}
}
