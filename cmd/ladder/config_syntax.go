package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/rabbitladder/ladder/internal/text/textfile"
)

// A setting is a value of the configuration file.
type setting struct {
	value    any
	raw      string // the JSON text of the value
	line     int    // the line number of the key
	repeated bool   // an earlier line has the same key
}

const (
	jsonSpace     = " \t\r\n"
	configExample = `{"levels": 20}`
	backslashHint = `write a backslash as \\, or use / in a path`
)

// parseConfig returns the settings of a file by key. An error names the line and the cause. It
// quotes no value, because that can be a password.
func parseConfig(file []byte) (map[string]setting, error) {
	text, err := textfile.Decode(file)
	if err != nil {
		return nil, err
	}
	text = bytes.TrimRight(text, jsonSpace)
	if !json.Valid(text) {
		offset, cause := findSyntaxError(string(text))
		return nil, fmt.Errorf("line %d: %s", textfile.Line(text, offset), cause)
	}
	d := json.NewDecoder(bytes.NewReader(text))
	line, counted := 1, 0
	next := func() (json.Token, error) {
		token, err := d.Token()
		line += bytes.Count(text[counted:d.InputOffset()], []byte("\n"))
		counted = int(d.InputOffset())
		return token, err
	}
	if first, err := next(); err != nil || first != json.Delim('{') && first != nil {
		return nil, fmt.Errorf("line %d: the file must have an object such as %s, not an array or a single value", line, configExample)
	}
	settings := map[string]setting{}
	for d.More() {
		token, _ := next() // cannot fail, because the text is valid JSON
		key, _ := token.(string)
		s := setting{line: line}
		var written json.RawMessage
		if d.Decode(&written) != nil || json.Unmarshal(written, &s.value) != nil {
			return nil, fmt.Errorf("line %d: the number is too large", line)
		}
		s.raw = string(written)
		_, s.repeated = settings[key]
		settings[key] = s // the last duplicate wins; an error would break existing files
	}
	return settings, nil
}

var (
	// endsOutsideString matches a prefix of a JSON text in which every string is closed.
	endsOutsideString = regexp.MustCompile(`^(?:[^"]|"(?:[^"\\]|\\.)*")*$`)
	// endsWithKey matches a prefix of a JSON text whose last token is an object key.
	endsWithKey = regexp.MustCompile(`[{,]\s*"[\w-]*"$`)
)

// findSyntaxError returns the offset at which text stops being valid JSON, and advice for the user.
func findSyntaxError(text string) (offset int, cause string) {
	const otherQuotes = "'`‘’‚“”„«»"
	// Append a NUL byte, so that the error for a truncated text has the offset len(text).
	if syntax, ok := errors.AsType[*json.SyntaxError](json.Unmarshal([]byte(text+"\x00"), new(json.RawMessage))); ok {
		offset = min(max(int(syntax.Offset)-1, 0), len(text))
	}
	before := strings.TrimRight(text[:offset], jsonSpace)
	r, _ := utf8.DecodeRuneInString(text[offset:])
	inString := !endsOutsideString.MatchString(text[:offset])
	switch {
	case text == "":
		return 0, "the file is empty: delete it, or write an object such as " + configExample
	case inString && strings.ContainsAny(before[strings.LastIndex(before, `"`):], "”“"),
		!inString && strings.ContainsRune(otherQuotes, r):
		return offset, `use straight double quotes, as in "name"`
	case offset == len(text):
		return offset, "unexpected end: a closing quote, bracket or brace is missing"
	case inString && unicode.IsControl(r):
		return offset, "a closing quote is missing, or the text has a tab or a line break"
	case inString:
		return offset, backslashHint
	case r == '/' || r == '#':
		return offset, "JSON has no comments: remove it"
	case !strings.ContainsRune(jsonSpace, r) && !unicode.IsPrint(r):
		return offset, fmt.Sprintf("replace the invisible character %U by a space", r)
	case json.Valid([]byte(before)):
		return offset, "the file must end after the closing brace"
	case strings.HasSuffix(before, ",") && strings.ContainsRune("}],", r):
		return len(before), "remove the comma: no value follows it"
	case endsWithKey.MatchString(before) && json.Valid([]byte(before+":0}")):
		return offset, "a colon must follow the key"
	case r == '"' || r == ';':
		return len(before), "a comma is missing after the value"
	case strings.ContainsRune("}],", r):
		return offset, "a value is missing or incomplete, or the brackets do not match"
	}
	return offset, `keys and text need double quotes, and a quote inside them is written as \"`
}
