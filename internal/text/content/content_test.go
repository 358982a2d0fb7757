package content

import (
	"bytes"
	"compress/flate"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const document = `{"name": "Müller"}`

func packed(t *testing.T, compression string, body []byte) []byte {
	t.Helper()
	if compression == "raw" {
		var out bytes.Buffer
		w, err := flate.NewWriter(&out, flate.BestSpeed)
		require.NoError(t, err)
		_, err = w.Write(body)
		require.NoError(t, err)
		require.NoError(t, w.Close())
		return out.Bytes()
	}
	body, err := compress(compression, []byte("damaged"), body)
	require.NoError(t, err)
	return body
}

func TestSearchable(t *testing.T) {
	t.Parallel()
	plain := []byte(document)
	gzipped, deflated := packed(t, "gzip", plain), packed(t, "deflate", plain)
	for encoding, body := range map[string][]byte{
		"": gzipped, "identity": plain, "UTF-8": plain, "binary": deflated, "GZIP": gzipped, "x-gzip": gzipped, "gzip:UTF-8": gzipped,
		"deflate": deflated, "deflate, utf-8": packed(t, "raw", plain),
	} {
		got, err := Searchable("", encoding, body)
		require.NoError(t, err, encoding)
		assert.Equal(t, [][]byte{plain}, got, encoding)
	}
	bomb := packed(t, "gzip", make([]byte, MaxBytes+1))
	for encoding, body := range map[string][]byte{
		"br": plain, "gzip": gzipped[:len(gzipped)-3], "x-gzip": bomb, "": bomb, "deflate": plain, "gzip, gzip": gzipped, "ISO-8859-1": []byte("M\xfcller"),
	} {
		got, err := Searchable("", encoding, body)
		require.Error(t, err, encoding)
		assert.Equal(t, [][]byte{body}, got, encoding)
	}
}

func TestReplaceKeepsTheCompression(t *testing.T) {
	t.Parallel()
	for compression, encoding := range map[string]string{"gzip": "gzip", "deflate": "deflate", "raw": "deflate"} {
		old := packed(t, compression, []byte("{}"))
		for _, body := range [][]byte{[]byte("\ufeff" + document), packed(t, compression, []byte(document))} {
			got, err := Replace("application/json", encoding, old, body)
			require.NoError(t, err)
			assert.Equal(t, sniffCompression(old), sniffCompression(got))
			got, err = Decode(encoding, got)
			require.NoError(t, err)
			assert.JSONEq(t, document, string(got))
		}
	}
}

func TestReplace(t *testing.T) {
	t.Parallel()
	const json = "application/json"
	for _, c := range []struct{ kind, encoding, old, body, want, err string }{
		{kind: json, old: "{", body: "\xff\xfe{\x00}\x00", want: "{}"},
		{kind: json, old: "{", body: "\x00{\x00}", err: "save the file as UTF-8"},
		{kind: json, old: "{", body: "\xff\xfe\"\x00\x3d\xd8\"\x00", err: "save the file as UTF-8"},
		{old: "{", body: "\ufeff{}", want: "{}"},
		{old: "{", body: "{\x00}\x00", err: "save the file as UTF-8"},
		{kind: "text/plain", old: "Miller", body: "M\xfcller", err: "save the file as UTF-8"},
		{kind: "text/plain", old: "Ivan", body: "\x18\x04 \x00", err: "save the file as UTF-8"},
		{kind: "application/octet-stream", old: "{}", body: "{\x00}\x00", err: "save the file as UTF-8"},
		{old: "\n$an ID", body: "\n$an ID\x10\x96\x01", want: "\n$an ID\x10\x96\x01"},
		{kind: "application/x-protobuf", old: "\n$an ID", body: "\n$an ID \x88'", want: "\n$an ID \x88'"},
		{kind: json, old: "\xff\xfe{\x00", body: "\xff\xfe{\x00}\x00", want: "\xff\xfe{\x00}\x00"},
		{kind: "text/plain; charset=iso-8859-1", old: "A", body: "\xff\xfeB\x00", err: "the new body is UTF-16"},
		{old: "\x08\x01", body: "\x08\x96\x01", want: "\x08\x96\x01"},
		{body: "\x08\x96\x01", want: "\x08\x96\x01"},
		{old: "M\xf6ller", body: "M\xfcller", want: "M\xfcller"},
		{kind: "text/plain; charset=iso-8859-1", old: "Miller", body: "M\xfcller", want: "M\xfcller"},
		{kind: "text/plain; charset=iso-8859-1", old: "Miller", body: "Mueller", want: "Mueller"},
		{kind: "text/plain; charset=iso-8859-1", old: "Möller", body: "Müller", want: "Müller"},
		{kind: "text/plain; charset=iso-8859-1", old: "Miller", body: "Müller", err: "the new body is UTF-8"},
		{encoding: "windows-1252", old: "M\xf6ller", body: "Müller", err: "the new body is UTF-8"},
		{kind: json + "; charset=utf-16", old: "{\x00", body: "{}", err: "the new body is UTF-8"},
		{kind: "text/xml; charset=utf-16", old: "<a/>", body: "<ä/>", want: "<ä/>"},
		{old: "\x00\x01", body: "\xff\xfe\x01", want: "\xff\xfe\x01"},
		{kind: json + "; charset=utf-16", old: "{\x00", body: "{\x00}\x00", want: "{\x00}\x00"},
		{encoding: "br", old: "\xff", body: "\xfe", want: "\xfe"},
		{encoding: "br", old: "\xff", body: "{}", err: `"br"`},
		{encoding: "gzip", body: "\x1f\x8b\x08\x00", err: "plain or gzip"},
		{kind: json, old: "{}", body: "\n\"M\xfcller\"", err: "line 2: the text is not UTF-8"},
		{kind: json, old: "{}", body: "{\n,}", err: "must be JSON, but line 2"},
		{old: "{}", body: "\ufeff", err: "no text"},
	} {
		got, err := Replace(c.kind, c.encoding, []byte(c.old), []byte(c.body))
		if c.err != "" {
			require.ErrorContains(t, err, c.err, "%+q", c)
			continue
		}
		require.NoError(t, err, "%+q", c)
		assert.Equal(t, c.want, string(got), "%+q", c)
	}
}

func TestTextConvertsUTF16(t *testing.T) {
	t.Parallel()
	got, err := Text("application/json; charset=utf-16", "gzip", packed(t, "gzip", []byte("\xff\xfe{\x00}\x00")))
	require.NoError(t, err)
	assert.Equal(t, "{}", string(got))
}

func TestTextNeedsAMarkOrADeclarationForUTF16(t *testing.T) {
	t.Parallel()
	const little, big = "h\x00i\x00", "\x00h\x00i"
	for _, c := range []struct{ kind, encoding, body, want string }{
		{body: little, want: little},
		{body: big, want: big},
		{body: "\xfe\xff" + big, want: "hi"},
		{body: "\xff\xfe\x3d\xd8\x00\xde\xfd\xff", want: "😀\ufffd"},
		{body: "\xff\xfe\x3d\xd8" + little, want: "\xff\xfe\x3d\xd8" + little},
		{body: "\xff\xfe" + little + "x", want: "\xff\xfe" + little + "x"},
		{kind: "text/plain; charset=utf-16be", body: "\xff\xfe" + little, want: "hi"},
		{kind: "text/plain; charset=utf-16be", body: big, want: "hi"},
		{encoding: "UTF-16LE", body: little, want: "hi"},
		{kind: "text/plain; charset=utf-16", body: little, want: "hi"},
		{kind: "text/plain; charset=utf-16", body: big, want: "hi"},
		{kind: "text/plain; charset=utf-16", body: "hi", want: "hi"},
		{kind: "text/plain; charset=utf-16", body: "\x00N" + little, want: "\x00N" + little}, // 一 in little-endian
	} {
		got, err := Text(c.kind, c.encoding, []byte(c.body))
		require.NoError(t, err)
		assert.Equal(t, c.want, string(got), "%+q", c)
	}
}
