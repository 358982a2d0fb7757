package ops

import (
	"bytes"
	"encoding/hex"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// appendFolded appends a text in the form that a [Filter] compares. Letters are in lower case, and
// a run of white space is one space. JSON's punctuation gets a space on each side. Dropping those
// spaces instead would keep a search for " 17" from finding "a: 17".
func appendFolded(to, text []byte) []byte {
	for i := 0; i < len(text); {
		r, size := rune(text[i]), 1
		if r >= utf8.RuneSelf {
			r, size = utf8.DecodeRune(text[i:])
		}
		switch {
		case 'A' <= r && r <= 'Z':
			to = append(to, text[i]+'a'-'A')
		case r == ':' || r == ',' || r == '{' || r == '}' || r == '[' || r == ']':
			to = append(appendSpace(to), text[i], ' ')
		case unicode.IsSpace(r):
			to = appendSpace(to)
		case size == 1: // ASCII, or a byte that is not UTF-8
			to = append(to, text[i])
		default:
			to = utf8.AppendRune(to, unicode.ToLower(unicode.ToUpper(r))) // Σ has two lower cases
		}
		i += size
	}
	return to
}

func appendSpace(to []byte) []byte {
	if len(to) > 0 && to[len(to)-1] == ' ' {
		return to
	}
	return append(to, ' ')
}

// appendUnescaped appends a text with characters in place of JSON's escapes.
func appendUnescaped(to, text []byte) []byte {
	for {
		i := bytes.IndexByte(text, '\\')
		if i < 0 {
			return append(to, text...)
		}
		r, size := unescape(text[i:])
		to, text = utf8.AppendRune(append(to, text[:i]...), r), text[i+size:]
	}
}

// unescape decodes the escape at the start of a text. A backslash that starts none is itself.
func unescape(text []byte) (r rune, size int) {
	if first, ok := codeUnit(text); ok {
		second, _ := codeUnit(text[codeUnitSize:])
		if pair := utf16.DecodeRune(first, second); pair != utf8.RuneError {
			return pair, 2 * codeUnitSize
		}
		return first, codeUnitSize
	}
	if len(text) > 1 {
		if i := strings.IndexByte(`"\/bfnrt`, text[1]); i >= 0 {
			return rune("\"\\/\b\f\n\r\t"[i]), 2
		}
	}
	return '\\', 1
}

const codeUnitSize = len(`\u00fc`)

// codeUnit decodes an escape such as \u00fc at the start of a text.
func codeUnit(text []byte) (rune, bool) {
	if len(text) < codeUnitSize || text[0] != '\\' || text[1] != 'u' {
		return 0, false
	}
	var unit [2]byte
	if _, err := hex.Decode(unit[:], text[2:codeUnitSize]); err != nil {
		return 0, false
	}
	return rune(unit[0])<<8 | rune(unit[1]), true
}
