package export

import (
	"bytes"
	"encoding/json"
	"fmt"

	"github.com/rabbitladder/ladder/internal/text/content"
)

// valueSpans locates the values of a valid JSON object, by key. A json.Decoder would copy them.
func valueSpans(text []byte) map[string]span {
	values := map[string]span{}
	var member, colon int // the offsets of the current key and its colon
	depth := 0
	for at := 0; at < len(text); at += tokenSize(text[at:]) {
		c := text[at]
		endsMember := c == ',' || c == '}'
		if depth == 1 && endsMember && colon > member {
			var key string
			_ = json.Unmarshal(text[member:colon], &key) // the caller has validated the JSON
			value := text[colon+1 : at]
			from := at - len(bytes.TrimLeft(value, " \t\r\n"))
			values[key] = span{from, from + len(bytes.TrimSpace(value))}
		}
		switch c {
		case '{', '[':
			depth++
		case '}', ']':
			depth--
		}
		precedesMember := c == '{' || c == ','
		if depth == 1 && precedesMember {
			member = at + 1
		} else if depth == 1 && c == ':' {
			colon = at
		}
	}
	return values
}

// decodeEach calls f for each element of a JSON array. The element's span can include the preceding
// comma. A missing or null array counts as empty.
func decodeEach[T object | binding | parameter](text []byte, list span, f func(T, span)) error {
	d := json.NewDecoder(bytes.NewReader(text[list.from:list.to]))
	if first, _ := d.Token(); first == nil {
		return nil
	} else if first != json.Delim('[') {
		return fmt.Errorf("line %d: a list is expected", content.Line(text, list.from))
	}
	for d.More() {
		var element T
		from := list.from + int(d.InputOffset())
		if err := d.Decode(&element); err != nil {
			return err
		}
		f(element, span{from, list.from + int(d.InputOffset())})
	}
	return nil
}

// maxIndentDepth is the deepest nesting that gets lines of its own. The output would otherwise grow
// with the square of the depth.
const maxIndentDepth = 10

// indent joins pieces of JSON, and formats them as json.Indent does, up to maxIndentDepth. It drops
// stray commas, so the caller can cut elements out of a list. No piece may end within a string.
//
// To use json.Indent, we would have to join the pieces first, and so copy a large file once more.
func indent(pieces [][]byte) []byte {
	size := 0
	format(pieces, func(text []byte) { size += len(text) })
	out := make([]byte, 0, size)
	format(pieces, func(text []byte) { out = append(out, text...) })
	return out
}

func format(pieces [][]byte, write func([]byte)) {
	line := append([]byte("\n"), bytes.Repeat([]byte("  "), maxIndentDepth)...)
	depth := 0
	comma := []byte(",")
	colon := []byte(": ")
	var opened, separated bool // whether the previous token was an opening bracket, or a comma
	for _, text := range pieces {
		for len(text) > 0 {
			token := text[:tokenSize(text)]
			text = text[len(token):]
			switch token[0] {
			case ' ', '\t', '\r', '\n':
			case ',':
				separated = !opened
			case ':':
				write(colon)
			case '}', ']':
				depth--
				if !opened && depth < maxIndentDepth {
					write(line[:1+2*depth])
				}
				write(token)
				opened = false
				separated = false
			default:
				if separated {
					write(comma)
				}
				beginsElement := separated || opened
				if beginsElement && depth <= maxIndentDepth {
					write(line[:1+2*depth])
				}
				write(token)
				opened = token[0] == '{' || token[0] == '['
				separated = false
				if opened {
					depth++
				}
			}
		}
	}
	write(line[:1])
}

// tokenSize returns the length of the quoted string that text starts with, or 1 for any other byte.
func tokenSize(text []byte) int {
	if text[0] != '"' {
		return 1
	}
	i := 1
	for ; text[i] != '"'; i++ {
		if text[i] == '\\' {
			i++
		}
	}
	return i + 1
}
