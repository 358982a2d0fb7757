package content

import (
	"bytes"
	"encoding/json"
)

// Indenting can make JSON thousands of times larger, because each line grows with its depth. These
// limits apply to the bytes that it adds.
const (
	indentAllowance = 64 << 10 // for a text of any length
	indentPerByte   = 8        // for each byte of the text, up to MaxBytes in all
)

const indentation = "  "

// IndentJSON returns text with indentation if it is JSON, and otherwise unchanged. It also returns
// text unchanged if the indentation would be much larger than the text.
func IndentJSON(text []byte) []byte {
	limit := min(indentAllowance+indentPerByte*int64(len(text)), MaxBytes)
	var indented bytes.Buffer
	if indentationFits(text, limit) && json.Indent(&indented, text, "", indentation) == nil {
		return indented.Bytes()
	}
	return text
}

// indentationFits reports whether json.Indent adds at most limit bytes to text.
func indentationFits(text []byte, limit int64) bool {
	var added int64
	depth := 0
	inString := false
	breakLine := func() { added += int64(len("\n") + depth*len(indentation)) }
	for i := 0; i < len(text) && added <= limit; i++ {
		switch c := text[i]; {
		case c == '"':
			inString = !inString
		case inString && c == '\\':
			i++
		case inString:
		case c == '[', c == '{':
			depth++
			breakLine()
		case c == ']', c == '}':
			depth--
			breakLine()
		case c == ',':
			breakLine()
		case c == ':':
			added += int64(len(" "))
		}
	}
	return added <= limit
}
