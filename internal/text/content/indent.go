package content

import (
	"bytes"
	"encoding/json"
)

// IndentJSON returns text with indentation if it is JSON, and otherwise unchanged.
func IndentJSON(text []byte) []byte {
	var indented bytes.Buffer
	if nestingDepth(text) < 50 && json.Indent(&indented, text, "", "  ") == nil {
		return indented.Bytes()
	}
	return text
}

// nestingDepth returns how deeply brackets are nested. Deeply nested JSON is not indented, because
// the output would grow with the square of the depth.
func nestingDepth(text []byte) (deepest int) {
	depth := 0
	for _, c := range text {
		switch c {
		case '[', '{':
			depth++
			deepest = max(deepest, depth)
		case ']', '}':
			depth--
		}
	}
	return deepest
}
