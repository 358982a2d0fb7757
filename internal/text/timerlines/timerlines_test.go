package timerlines

import (
	"encoding/binary"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/iotest"
	"time"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func inUTF16(order binary.AppendByteOrder, text string) string {
	var encoded []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		encoded = order.AppendUint16(encoded, unit)
	}
	return string(encoded)
}

func TestLinesInAnyEncoding(t *testing.T) {
	t.Parallel()
	read := func(input string) (lines []string, err error) {
		err = eachLine(iotest.OneByteReader(strings.NewReader(input)), 64<<20, func(number int, line []byte) error {
			lines = append(lines, fmt.Sprintf("%d %s", number, line))
			return nil
		})
		return lines, err
	}
	const clean = "{ü\u010a\u0a01}\n \n{😀}" // two characters contain the byte of a line feed
	windows := "\ufeff" + strings.ReplaceAll(clean, "\n", "\r\n") + "\r\n\r\n"
	for _, text := range []string{clean, windows} {
		for _, input := range []string{text, inUTF16(binary.LittleEndian, text), inUTF16(binary.BigEndian, text)} {
			lines, err := read(input)
			require.NoError(t, err)
			assert.Equal(t, []string{"1 {ü\u010a\u0a01}", "3 {😀}"}, lines)
		}
	}
	for _, damage := range []string{"x", "\x3d\xd8", "\x3d\xd8\n\x00"} {
		_, err := read(inUTF16(binary.LittleEndian, clean) + damage)
		require.ErrorContains(t, err, "line 3: the text is neither")
	}
}

// endless repeats a text.
type endless string

func (e endless) Read(into []byte) (int, error) { return copy(into, e), nil }

func TestEndlessInputIsRefused(t *testing.T) {
	t.Parallel()
	accept := func(int, []byte) error { return nil }
	require.ErrorContains(t, eachLine(endless(strings.Repeat("x", 1000)), 64<<20, accept), "line 1: must have at most 4 MiB")
	require.ErrorContains(t, eachLine(endless(strings.Repeat(" ", 1000)+"\n"), 1<<20, accept), "must have at most 1 MiB")
	require.ErrorIs(t, eachLine(io.MultiReader(strings.NewReader("{}"), iotest.ErrReader(io.ErrClosedPipe)), 1<<20, accept), io.ErrClosedPipe)
}

func FuzzRead(f *testing.F) {
	f.Add(Example + "\r\n\n" + `{"key": "b", "at": "2027-01-02 15:04", "content_type": null, "headers": {"a": "\ud83d\ude00"}}`)
	f.Add(Example + "\n" + Example)
	f.Add(`{"key": "\ud83d", "at": "2027-01-02T15:04:05Z"}`)
	f.Add(inUTF16(binary.BigEndian, "\ufeff"+Example))
	now := time.Date(2026, 12, 24, 9, 0, 0, 0, time.FixedZone("", 3600))
	f.Fuzz(func(t *testing.T, input string) {
		read := func(input string) (all []Timer, err error) {
			err = Read(strings.NewReader(input), 1<<20, now, func(line Timer) error {
				all = append(all, line)
				return nil
			})
			return all, err
		}
		all, err := read(input)
		if err != nil {
			if text := err.Error(); !strings.HasPrefix(text, "line ") && !strings.HasPrefix(text, "the input has no timers") {
				t.Fatalf("the error names no line: %v", err)
			}
			return
		}
		require.NotEmpty(t, all)
		keys := map[string]bool{"": true}
		for _, line := range all {
			require.False(t, keys[line.Key], "the key is empty or occurs twice")
			keys[line.Key] = true
			require.True(t, line.At.IsZero() && line.Delay >= 0 || line.Delay == 0 && !line.At.Before(now), line)
			require.True(t, utf8.ValidString(line.Key) && utf8.Valid(line.Body), line)
		}
		if utf8.ValidString(input) && !strings.Contains(input, "\x00") { // it is not UTF-16 already
			same, err := read(inUTF16(binary.LittleEndian, "\ufeff"+input))
			require.NoError(t, err)
			require.Equal(t, all, same)
		}
	})
}
