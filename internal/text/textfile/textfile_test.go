package textfile_test

import (
	"encoding/binary"
	"strings"
	"testing"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/text/textfile"
)

func encoded(order binary.AppendByteOrder, text string) (file []byte) {
	for _, unit := range utf16.Encode([]rune(text)) {
		file = order.AppendUint16(file, unit)
	}
	return file
}

func TestOtherEncodingsAreRefusedWithTheirLine(t *testing.T) {
	t.Parallel()
	wide := string(encoded(binary.LittleEndian, "{\n"))
	for _, file := range []string{"{\nCaf\xe9", "{\n\x00", wide + "x", wide + "\x3d\xd8", wide + "\x3d\xd8x\x00", wide + "\x00\xde\x3d\xd8"} {
		_, err := textfile.Decode([]byte(file))
		require.ErrorIs(t, err, textfile.ErrEncoding, "%q", file)
		require.ErrorContains(t, err, "line 2: ")
	}
}

func FuzzDecode(f *testing.F) {
	f.Add("\"Café\u010a\u0a01\ufffd\": \r\n😀}")
	f.Add(strings.Repeat("a😀", 2000))
	f.Add("\xff\xfe{\x00\x3d\xd8")
	f.Fuzz(func(t *testing.T, input string) {
		if text, err := textfile.Decode([]byte(input)); err == nil {
			require.True(t, utf8.Valid(text))
		}
		want := "{" + strings.ToValidUTF8(strings.ReplaceAll(input, "\x00", ""), "")
		for _, text := range []string{want, "\ufeff" + want} {
			for _, file := range [][]byte{[]byte(text), encoded(binary.LittleEndian, text), encoded(binary.BigEndian, text)} {
				got, err := textfile.Decode(file)
				require.NoError(t, err)
				require.Equal(t, want, string(got))
			}
		}
	})
}
