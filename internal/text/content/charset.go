package content

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"
)

// IsText reports whether a body is text in UTF-8.
func IsText(body []byte) bool { return utf8.Valid(body) && bytes.IndexByte(body, 0) < 0 }

// Text prepares a body for display. It calls [Decode], and drops a byte order mark. It converts
// UTF-16 to UTF-8 if the body has such a mark, or if the message declares UTF-16.
func Text(contentType, encoding string, body []byte) ([]byte, error) {
	body, err := Decode(encoding, body)
	if err != nil {
		return body, err
	}
	if text, err := toUTF8(contentType, encoding, body); err == nil {
		return TrimBOM(text), nil
	}
	return body, nil
}

// TrimBOM returns a text in UTF-8 without its byte order mark. It leaves other bodies unchanged.
func TrimBOM(body []byte) []byte {
	if text, found := bytes.CutPrefix(body, []byte("\ufeff")); found && IsText(text) {
		return text
	}
	return body
}

// charsetOf returns the charset parameter of a content type, even if the type is malformed.
func charsetOf(contentType string) string {
	_, charset, _ := strings.Cut(strings.ToLower(contentType), "charset")
	charset, _, _ = strings.Cut(charset, ";")
	return strings.Trim(charset, `="' `)
}

// toUTF8 converts a decompressed body from UTF-16 to UTF-8, and fails for character sets that it
// cannot convert. A body with no mark and no declared character set is returned unchanged.
func toUTF8(contentType, encoding string, body []byte) ([]byte, error) {
	charset := charsetOf(contentType)
	byType, byEncoding := parseEncoding(charset), parseEncoding(encoding)
	order := cmp.Or(markedOrder(body), byType.order, byEncoding.order)
	switch {
	case len(body) == 0:
		return body, nil
	case order != unknownOrder:
		return utf16Text(body, order)
	case byType.utf16 || byEncoding.utf16:
		return utf16Text(body, orderOfASCII(body))
	case byType.unknown, byType.legacyCharset && !utf8.Valid(body):
		return nil, fmt.Errorf("its character set is %q, and only UTF-8 and UTF-16 can be searched", charset)
	case byEncoding.legacyCharset && !utf8.Valid(body):
		return nil, fmt.Errorf("its content encoding is %q, and only UTF-8 and UTF-16 can be searched", encoding)
	}
	return body, nil
}

// orderOfASCII returns the byte order of UTF-16 that begins with two ASCII characters. The label
// "utf-16" states no order: it is big-endian by the standard, but little-endian in .NET.
func orderOfASCII(body []byte) byteOrder {
	switch {
	case len(body) < 4:
		return unknownOrder
	case body[0] == 0 && body[2] == 0:
		return bigEndian
	case body[1] == 0 && body[3] == 0:
		return littleEndian
	}
	return unknownOrder
}

func utf16Text(body []byte, order byteOrder) ([]byte, error) {
	if order == unknownOrder {
		return nil, errors.New("it is labeled as UTF-16, but its byte order is unknown")
	}
	text := fromUTF16(body, order, notUTF8)
	if !IsText(text) {
		return nil, errors.New("it is UTF-32 or damaged UTF-16")
	}
	return TrimBOM(text), nil
}

func hasBOM(body []byte) bool {
	return bytes.HasPrefix(body, []byte("\ufeff")) || isMarkedUTF16(body)
}
