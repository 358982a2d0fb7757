package export

import (
	"bytes"
	"encoding/json"
	"fmt"

	"github.com/rabbitladder/ladder/internal/text/textfile"
)

// valueSpans locates the values of a valid JSON object, by key. A json.Decoder would copy them.
func valueSpans(text []byte) map[string]span {
	values := map[string]span{}
	member, colon, depth := 0, 0, 0 // member and colon are the offsets of the current key and its colon
	for at := 0; at < len(text); at += tokenSize(text[at:]) {
		c := text[at]
		if depth == 1 && (c == ',' || c == '}') && colon > member {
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
		if depth == 1 && (c == '{' || c == ',') {
			member = at + 1
		} else if depth == 1 && c == ':' {
			colon = at
		}
	}
	return values
}

// decodeEach calls f with each element of a JSON array and its span, which can include the
// preceding comma. The array can be missing or null.
func decodeEach[T object | binding | parameter](text []byte, list span, f func(T, span)) error {
	d := json.NewDecoder(bytes.NewReader(text[list.from:list.to]))
	if first, _ := d.Token(); first == nil {
		return nil
	} else if first != json.Delim('[') {
		return fmt.Errorf("line %d: a list is expected", textfile.Line(text, list.from))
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
