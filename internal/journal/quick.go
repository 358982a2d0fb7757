package journal

import (
	"encoding/json"
	"strconv"
	"strings"
	"unicode/utf8"
)

// decodeFast decodes a note about a message several times faster than encoding/json. It accepts
// only the exact layout that a Writer produces. For any other line it returns false, and may have
// changed n. The strings in n can be substrings of line.
func decodeFast(line string, n *Note) bool {
	s := scanner{rest: line, ok: strings.HasPrefix(line, `{"kind":`) && utf8.ValidString(line)}
	n.Kind = Kind(s.readString(`{"kind":`))
	n.Time = s.readInt(`,"time":`)
	n.Queue, n.Destination, n.ID = s.readString(`,"queue":`), s.readString(`,"destination":`), s.readString(`,"id":`)
	attempt := s.readInt(`,"attempt":`)
	n.Attempt, n.Reason = int(attempt), s.readString(`,"reason":`)
	n.Due, n.Next, n.Again = s.readInt(`,"due":`), s.readInt(`,"next":`), s.skip(`,"again":true`)
	return s.ok && s.rest == "}\n" && int64(n.Attempt) == attempt
}

// A scanner reads the fields of a JSON object in a fixed order. An absent field gives its zero
// value. ok becomes false after a syntax error.
type scanner struct {
	rest string
	ok   bool
}

func (s *scanner) skip(prefix string) (found bool) {
	s.rest, found = strings.CutPrefix(s.rest, prefix)
	return found
}

func (s *scanner) readInt(name string) int64 {
	if !s.skip(name) {
		return 0
	}
	end := 0
	for end < len(s.rest) && '0' <= s.rest[end] && s.rest[end] <= '9' {
		end++
	}
	number, err := strconv.ParseInt(s.rest[:end], 10, 64)
	s.ok = s.ok && err == nil && s.rest[0] != '0'
	s.rest = s.rest[end:]
	return number
}

func (s *scanner) readString(name string) string {
	if !s.skip(name) {
		return ""
	}
	escaped := false
	for i := 1; i < len(s.rest) && s.rest[0] == '"' && s.rest[i] >= ' '; i++ {
		switch s.rest[i] {
		case '\\':
			escaped = true
			i++
		case '"':
			quoted := s.rest[:i+1]
			if s.rest = s.rest[i+1:]; escaped {
				return s.unquote(quoted)
			}
			return quoted[1:i]
		}
	}
	s.ok = false
	return ""
}

func (s *scanner) unquote(quoted string) (text string) {
	s.ok = s.ok && json.Unmarshal([]byte(quoted), &text) == nil
	return text
}
