package content

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/rabbitladder/ladder/internal/text/textfile"
)

// IsText reports whether a body is text in UTF-8.
func IsText(body []byte) bool { return utf8.Valid(body) && bytes.IndexByte(body, 0) < 0 }

// Text prepares a body for display. It calls [Decode], converts UTF-16 to UTF-8, and drops a byte
// order mark.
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
// cannot convert. A body with no declared or detectable character set is returned unchanged.
func toUTF8(contentType, encoding string, body []byte) ([]byte, error) {
	charset := charsetOf(contentType)
	byType, byEncoding := parseEncoding(charset), parseEncoding(encoding)
	switch {
	case len(body) == 0:
		return body, nil
	case hasBOM(body) && !bytes.HasPrefix(body, []byte("\ufeff")), looksLikeUTF16Or32(body):
		return fromUTF16(body)
	case byType.bom != "":
		return fromUTF16(append([]byte(byType.bom), body...))
	case byEncoding.bom != "":
		return fromUTF16(append([]byte(byEncoding.bom), body...))
	case byType.utf16 || byEncoding.utf16:
		return nil, errors.New("it is labeled as UTF-16, but its byte order is unknown")
	case byType.unknown, byType.legacyCharset && !utf8.Valid(body):
		return nil, fmt.Errorf("its character set is %q, and only UTF-8 and UTF-16 can be searched", charset)
	case byEncoding.legacyCharset && !utf8.Valid(body):
		return nil, fmt.Errorf("its content encoding is %q, and only UTF-8 and UTF-16 can be searched", encoding)
	}
	return body, nil
}

func fromUTF16(body []byte) ([]byte, error) {
	text, err := textfile.Decode(body)
	if err != nil {
		return nil, errors.New("it is UTF-32 or damaged UTF-16")
	}
	return text, nil
}

func hasBOM(body []byte) bool {
	marks := []string{"\ufeff", "\xff\xfe", "\xfe\xff", "\x00\x00\xfe\xff"}
	return slices.ContainsFunc(marks, func(mark string) bool { return bytes.HasPrefix(body, []byte(mark)) })
}

// looksLikeUTF16Or32 reports whether a body begins with two ASCII characters in UTF-16 or UTF-32.
func looksLikeUTF16Or32(body []byte) bool {
	const characters = 2
	forms := []struct{ width, at int }{
		{width: 2, at: 0}, // UTF-16LE
		{width: 2, at: 1}, // UTF-16BE
		{width: 4, at: 0}, // UTF-32LE
		{width: 4, at: 3}, // UTF-32BE
	}
	for _, form := range forms {
		matches := len(body) >= characters*form.width && len(body)%form.width == 0
		for i := 0; matches && i < characters*form.width; i++ {
			if c := body[i]; i%form.width == form.at {
				isPrintable := ' ' <= c && c <= '~'
				matches = isPrintable || c == '\n' || c == '\r' || c == '\t'
			} else {
				matches = c == 0
			}
		}
		if matches {
			return true
		}
	}
	return false
}
