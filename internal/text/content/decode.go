// Package content reads and replaces the bodies of messages, according to their content encoding.
package content

import (
	"bytes"
	"compress/flate"
	"compress/gzip"
	"compress/zlib"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// MaxBytes limits a decoded body's size, because a small gzip body can expand a thousandfold.
const MaxBytes = 16 << 20

var errTooLarge = fmt.Errorf("it has more than %d MiB after decoding", MaxBytes>>20)

// A contentEncoding is the parsed content-encoding property of a message. The property can name a
// compression or a character set. Spring writes both, as in "gzip:UTF-8".
type contentEncoding struct {
	compression   string // "gzip", "deflate" or ""
	legacyCharset bool   // the character set, such as Latin-1, matches UTF-8 only for ASCII
	utf16         bool
	order         byteOrder // of UTF-16, if the property names it
	unknown       bool
}

func parseEncoding(encoding string) (enc contentEncoding) {
	for _, word := range strings.FieldsFunc(strings.ToLower(encoding), func(r rune) bool { return strings.ContainsRune(",:; ", r) }) {
		switch word = strings.TrimPrefix(word, "x-"); {
		case slices.Contains([]string{"identity", "utf-8", "utf8", "ascii", "us-ascii", "binary", "7bit", "8bit"}, word):
		case strings.HasPrefix(word, "iso-8859-") || strings.HasPrefix(word, "windows-125") || word == "latin1":
			enc.legacyCharset = true
		case word == "utf-16" || word == "utf16":
			enc.utf16 = true
		case word == "utf-16le" || word == "utf16le":
			enc.utf16 = true
			enc.order = littleEndian
		case word == "utf-16be" || word == "utf16be":
			enc.utf16 = true
			enc.order = bigEndian
		case word == "gzip" && enc.compression == "":
			enc.compression = "gzip"
		case (word == "deflate" || word == "zlib") && enc.compression == "":
			enc.compression = "deflate"
		default:
			enc.unknown = true
		}
	}
	return enc
}

// Decode decompresses a body. If that fails, it returns the original body with the error.
func Decode(encoding string, body []byte) ([]byte, error) {
	enc := parseEncoding(encoding)
	if enc.unknown {
		return body, fmt.Errorf("its content encoding is %q, and only gzip and deflate can be decoded", encoding)
	}
	if enc.compression == "" || len(body) == 0 {
		return body, nil
	}
	decoded, err := decompress(enc.compression, body)
	if err != nil {
		return body, fmt.Errorf("its content encoding is %q, but %w", encoding, err)
	}
	return decoded, nil
}

// Searchable returns the forms of a body that a search should look at. There is always at least one
// form, even if err is not nil. Searchable decodes like [Text], and also detects undeclared
// compression, which Celery uses. A mark or a declaration of UTF-16 can be wrong, so the last form
// is always the unconverted body.
func Searchable(contentType, encoding string, body []byte) (forms [][]byte, err error) {
	if body, err = Decode(encoding, body); err != nil {
		return [][]byte{body}, err
	}
	if compression := sniffCompression(body); compression != "" {
		decoded, err := decompress(compression, body)
		if err == nil {
			body = decoded
		} else if compression == "gzip" || errors.Is(err, errTooLarge) { // ignore other zlib errors: plain text can look like a zlib header
			return [][]byte{body}, fmt.Errorf("it is compressed with %s, but %w", compression, err)
		}
	}
	text, err := toUTF8(contentType, encoding, body)
	if err != nil || bytes.Equal(text, body) {
		return [][]byte{body}, err
	}
	return [][]byte{text, body}, nil
}

// sniffCompression detects "gzip" or "deflate" from a body's first bytes. Otherwise it returns "".
func sniffCompression(body []byte) string {
	switch {
	case bytes.HasPrefix(body, []byte{0x1f, 0x8b, 8}):
		return "gzip"
	case len(body) > 2 && isZlibHeader(body[0], body[1]):
		return "deflate"
	}
	return ""
}

// isZlibHeader reports whether two bytes are a valid header of a zlib stream.
func isZlibHeader(method, flags byte) bool {
	isDeflate := method&0x8f == 8 // with a window of at most 32 KiB
	checksumMatches := (int(method)<<8|int(flags))%31 == 0
	return isDeflate && checksumMatches
}

// decompress decodes a whole body. Publishers send deflate data with or without a zlib header.
func decompress(compression string, body []byte) (decoded []byte, err error) {
	in := bytes.NewReader(body)
	var r io.Reader
	switch {
	case compression == "gzip":
		r, err = gzip.NewReader(in)
	case sniffCompression(body) == "deflate":
		r, err = zlib.NewReader(in)
	default:
		r = flate.NewReader(in)
	}
	if err == nil {
		decoded, err = io.ReadAll(io.LimitReader(r, MaxBytes+1))
	}
	switch {
	case len(decoded) > MaxBytes:
		return nil, errTooLarge
	case err != nil:
		return nil, fmt.Errorf("it cannot be decoded: %w", err)
	case in.Len() > 0:
		return nil, errors.New("other data follows its end")
	}
	return decoded, nil
}
