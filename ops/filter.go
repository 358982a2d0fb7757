package ops

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

// A Filter selects failed or parked messages. Its zero value selects all. Its methods can be passed
// as choose to [Operator.ReplayFailed], [Operator.DropFailed] and [Operator.DropParked].
type Filter struct {
	// Text must occur in a message, and Except must not. The filter searches the body, message ID,
	// correlation ID, destination and failure reason. It also searches each header as "name: value",
	// except those that start with "ladder-". A match never spans two of these fields.
	//
	// Both are literal text in any letter case. All runs of white space are equal, and white space
	// next to one of :,{}[] is optional. JSON escapes such as \u00fc also match the character that
	// they stand for. If Text or Except has only white space, the filter selects no message.
	Text, Except string
	// Since and Until select the times t with Since <= t < Until. A zero time sets no limit. If
	// either is set, a message without a time is not selected.
	Since, Until time.Time
}

// Failed reports whether the filter selects a failed message. The time of the message is that of
// its last failure, or else its Timestamp.
func (f Filter) Failed(d *ladder.Delivery) bool {
	at, reason := d.Timestamp, ""
	if d.Failure != nil {
		reason = d.Failure.Reason
		if !d.Failure.Last.IsZero() {
			at = d.Failure.Last
		}
	}
	return f.covers(at) && f.finds(d.Body, d.Headers, d.MessageId, d.CorrelationId, d.Destination, reason)
}

// Parked reports whether the filter selects a parked message. The time of the message is NotBefore.
func (f Filter) Parked(p Parked) bool {
	m := p.Message
	reason, _ := m.Headers[ladder.HeaderFailureReason].(string)
	return f.covers(p.NotBefore) && f.finds(m.Body, m.Headers, p.MessageID, m.CorrelationId, p.Destination, p.PublishedFor, reason)
}

func (f Filter) covers(t time.Time) bool {
	if t.IsZero() {
		return f.Since.IsZero() && f.Until.IsZero()
	}
	return (f.Since.IsZero() || !t.Before(f.Since)) && (f.Until.IsZero() || t.Before(f.Until))
}

func (f Filter) finds(body []byte, headers amqp.Table, fields ...string) bool {
	if isBlank(f.Text) || isBlank(f.Except) {
		return false
	}
	s, _ := searches.Get().(*search)
	defer searches.Put(s)
	return (f.Text == "" || s.inMessage(f.Text, body, headers, fields)) &&
		(f.Except == "" || !s.inMessage(f.Except, body, headers, fields))
}

func isBlank(text string) bool { return text != "" && strings.TrimSpace(text) == "" }

// A search looks for a text. It keeps its buffers from one message to the next.
type search struct{ wanted, plain, field, unescaped, folded []byte }

var searches = sync.Pool{New: func() any { return new(search) }}

func (s *search) inMessage(text string, body []byte, headers amqp.Table, fields []string) bool {
	s.field = append(s.field[:0], text...)
	s.wanted, s.plain = appendFolded(s.wanted[:0], s.field), s.plain[:0]
	if strings.Contains(text, `\"`) { // it may be copied from a list that quotes bodies
		s.unescaped = appendUnescaped(s.unescaped[:0], s.field)
		s.plain = appendFolded(s.plain, s.unescaped)
	}
	for _, field := range fields {
		if s.field = append(s.field[:0], field...); s.in(s.field) {
			return true
		}
	}
	for name, value := range headers {
		if !strings.HasPrefix(name, "ladder-") && s.inHeader(name, value) {
			return true
		}
	}
	return s.in(body)
}

func (s *search) inHeader(name string, value any) bool {
	switch value := value.(type) {
	case amqp.Table:
		for inner, element := range value {
			if s.inHeader(inner, element) {
				return true
			}
		}
	case []any:
		for _, element := range value {
			if s.inHeader(name, element) {
				return true
			}
		}
	}
	s.field = appendValue(append(append(s.field[:0], name...), ':'), value)
	return s.in(s.field)
}

// appendValue appends the value of a header as text, unless it is a table or a list.
func appendValue(to []byte, value any) []byte {
	switch value := value.(type) {
	case nil, amqp.Table, []any:
		return to
	case string:
		return append(to, value...)
	case []byte:
		return append(to, value...)
	case float64:
		return strconv.AppendFloat(to, value, 'f', -1, 64)
	case time.Time:
		return value.UTC().AppendFormat(to, time.RFC3339)
	}
	return fmt.Append(to, value)
}

// in searches a field as it is, then without JSON escapes. C:\new must be found in plain text too.
func (s *search) in(field []byte) bool {
	s.folded = appendFolded(s.folded[:0], field)
	if bytes.Contains(s.folded, s.wanted) || len(s.plain) > 0 && bytes.Contains(s.folded, s.plain) {
		return true
	}
	if bytes.IndexByte(field, '\\') < 0 {
		return false
	}
	s.unescaped = appendUnescaped(s.unescaped[:0], field)
	s.folded = appendFolded(s.folded[:0], s.unescaped)
	return bytes.Contains(s.folded, s.wanted)
}
