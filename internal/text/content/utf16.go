package content

import (
	"bytes"
	"encoding/binary"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// A byteOrder is the order of the two bytes of a code unit in UTF-16.
type byteOrder int

const (
	unknownOrder byteOrder = iota
	littleEndian
	bigEndian
)

// markedOrder returns the order of a body's UTF-16 byte order mark, or unknownOrder without one.
func markedOrder(body []byte) byteOrder {
	switch {
	case bytes.HasPrefix(body, []byte("\xff\xfe")):
		return littleEndian
	case bytes.HasPrefix(body, []byte("\xfe\xff")):
		return bigEndian
	}
	return unknownOrder
}

func isMarkedUTF16(body []byte) bool { return markedOrder(body) != unknownOrder }

// UTF16Readings decodes a body as UTF-16 in both byte orders, for a search for a text. A search
// needs both, because .NET and Java programs can send UTF-16 without declaring it. The result is
// nil if the body has a byte order mark, or cannot have the text in UTF-16.
func UTF16Readings(body []byte, text string) [][]byte {
	if isMarkedUTF16(body) || !mayHaveInUTF16(body, text) {
		return nil
	}
	return [][]byte{
		fromUTF16(body, littleEndian, "\ufffd"),
		fromUTF16(body, bigEndian, "\ufffd"),
	}
}

// mayHaveInUTF16 saves the conversion of most binary bodies. In UTF-16, each ASCII character has a
// zero byte. So a body with an ASCII text has one of the text's characters between two zeros, or
// else the backslash of an escape.
func mayHaveInUTF16(body []byte, text string) bool {
	first := bytes.IndexByte(body, 0)
	if first < 0 || !isASCII([]byte(text)) {
		return first >= 0
	}
	characters := strings.ToLower(text) + strings.ToUpper(text) + `\`
	for i := first; i+2 < len(body); i++ {
		isBetweenZeros := body[i] == 0 && body[i+2] == 0
		if isBetweenZeros && strings.IndexByte(characters, body[i+1]) >= 0 {
			return true
		}
	}
	return false
}

// notUTF8 is a replacement for damaged UTF-16 that makes [IsText] false.
const notUTF8 = "\xff"

// fromUTF16 converts a body to UTF-8. It writes the replacement for each unpaired surrogate, and
// for an odd last byte.
func fromUTF16(body []byte, order byteOrder, replacement string) []byte {
	const unitBytes = 2
	first := func() rune {
		if order == bigEndian {
			return rune(binary.BigEndian.Uint16(body))
		}
		return rune(binary.LittleEndian.Uint16(body))
	}
	text := make([]byte, 0, len(body)+len(body)/2) // UTF-8 takes up to three bytes for two
	for len(body) >= unitBytes {
		r := first()
		body = body[unitBytes:]
		if utf16.IsSurrogate(r) {
			if len(body) < unitBytes || utf16.DecodeRune(r, first()) == utf8.RuneError {
				text = append(text, replacement...)
				continue
			}
			r = utf16.DecodeRune(r, first())
			body = body[unitBytes:]
		}
		text = utf8.AppendRune(text, r)
	}
	if len(body) > 0 {
		text = append(text, replacement...)
	}
	return text
}
