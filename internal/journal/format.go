// Package journal writes notes into a ladder's RabbitMQ stream, and reads them back. A note records
// one event, such as a retry, a failure or an operator's action.
package journal

import (
	"bytes"
	"encoding/json"
	"strconv"
	"strings"
	"unicode/utf8"
)

// This file defines the journal's format, which is stored and must stay readable. Each stream
// message is a batch of JSON lines: first a Header, and then the notes. Times are Unix
// milliseconds.

const (
	// Version is the version of the format. New fields and new kinds do not change it.
	Version = 1
	// ContentType is the content type of a batch.
	ContentType = "application/x-ndjson"
)

// A Header is the first line of a batch.
type Header struct {
	Version int `json:"journal"`
	// Writer is the writer's random ID, and Number counts its batches from 1. A batch that was not
	// confirmed is sent again with the same number.
	Writer string `json:"writer"`
	Number int64  `json:"number"`
	// Time is when the batch was first sent.
	Time int64 `json:"time"`
	// Program names the program and the host that wrote the batch.
	Program string `json:"program"`
	// Slack is the writer's setting for how late a retry may be, as a fraction of its delay.
	Slack float64 `json:"slack,omitempty"`
	// Dropped counts the notes that the writer has dropped since its previous batch.
	Dropped int `json:"dropped,omitempty"`
}

// A Kind says what a note is about.
type Kind string

// The kinds of notes about a message.
const (
	Retried   Kind = "retried"
	Postponed Kind = "postponed"
	Failed    Kind = "failed"
	Succeeded Kind = "succeeded"
	Late      Kind = "late"
	Replayed  Kind = "replayed"
	Corrected Kind = "corrected"
	Dropped   Kind = "dropped"
	// Stopped means that an operator has taken a message out of the levels. For a retry, the note
	// ends the wait. A Replayed note whose Next equals this note's Due undoes that.
	Stopped Kind = "stopped"
	// Deferred means that a retry has arrived, and now waits because its customer key is held back,
	// busy or at its limit.
	Deferred Kind = "deferred"
)

// The kinds of notes about a consumer or an operator. These notes have a Ref.
const (
	// Holding means that a consumer's circuit breaker has tripped, and Released that it has reset.
	// Holding is repeated every HoldingInterval, so that readers notice if the consumer has died.
	Holding  Kind = "holding"
	Released Kind = "released"
	// KeyHolding and KeyReleased are the same for one customer key. In a KeyHolding note, Count is
	// the number of further keys that the consumer holds back without recording them.
	KeyHolding  Kind = "key-holding"
	KeyReleased Kind = "key-released"
	// An Acted note records an operator's action, and replaces an earlier note with the same Ref.
	Acted Kind = "acted"
)

// A Note records one event. It is one line of a batch.
type Note struct {
	Kind        Kind   `json:"kind"`
	Time        int64  `json:"time"`
	Queue       string `json:"queue,omitempty"`
	Destination string `json:"destination,omitempty"`
	ID          string `json:"id,omitempty"`
	Attempt     int    `json:"attempt,omitempty"`
	// Reason is the error text of a failed attempt or of an operator's action.
	Reason string `json:"reason,omitempty"`
	// Due is when this attempt was due. Next is when the next attempt or probe is due.
	Due  int64 `json:"due,omitempty"`
	Next int64 `json:"next,omitempty"`
	// Again is true if the message arrived as a retry. Readers then stop counting that retry as
	// waiting. The earlier note that scheduled the retry has the same Queue and ID, and its Next
	// equals this note's Due.
	Again bool `json:"again,omitempty"`

	// Ref is a random ID that links the notes about one trip of a circuit breaker, or about one
	// operator's action. Since is when the trip or the action began.
	Ref   string `json:"ref,omitempty"`
	Since int64  `json:"since,omitempty"`
	// Key is the customer key that is held back, or the message's key. In a note about a message,
	// EmptyKey tells the empty key from no key.
	Key      string `json:"key,omitempty"`
	EmptyKey bool   `json:"empty_key,omitempty"`
	// TimerKey is the key of the timer that has sent the message.
	TimerKey string `json:"timer_key,omitempty"`
	// LastError is the error that has set the next probe's time.
	LastError string `json:"last_error,omitempty"`
	// Busy has a consumer's largest busy customer keys, each with the number of its messages that
	// wait in the ladder. Count is the number of further keys, and MoreWaiting the number of their
	// messages. Such a note replaces the last one with its Ref, and a note without Busy ends the
	// series. These notes have the kind Released.
	Busy        map[string]int `json:"busy,omitempty"`
	MoreWaiting int            `json:"more_waiting,omitempty"`
	Limited     Limited        `json:"limited,omitzero"`

	Action     string `json:"action,omitempty"`
	By         string `json:"by,omitempty"`
	Filter     string `json:"filter,omitempty"`
	Comment    string `json:"note,omitempty"`
	Count      int    `json:"count,omitempty"`
	Unfinished bool   `json:"unfinished,omitempty"`
}

// Limited is the part of a note's Busy, Count and MoreWaiting that is about customer keys at their
// limit. A reader that does not know this field shows these keys as busy.
type Limited struct {
	Keys        []string `json:"keys,omitempty"`
	Count       int      `json:"count,omitempty"`
	MoreWaiting int      `json:"more_waiting,omitempty"`
}

// SetKey sets the customer key of a note about a message.
func (n *Note) SetKey(key string) {
	n.Key = key
	n.EmptyKey = key == ""
}

// MaxText is the maximum length in bytes of each string in a note.
const MaxText = 1 << 10

// maxBodyBytes is the largest batch size that a reader accepts. A full batch has about 64 KiB.
const maxBodyBytes = 1 << 20

// MaxInstant is the limit for times in notes: the end of the year 9998, in Unix milliseconds. It
// keeps the year within the four digits of RFC 3339 in every time zone.
const MaxInstant = 253370764800000

func encodeLine[T Header | Note](value *T) []byte {
	text, _ := json.Marshal(value) //nolint:errchkjson // both types have only strings, finite numbers and booleans
	return append(text, '\n')
}

// A Batch is a message of the stream.
type Batch struct {
	Offset int64
	Header Header // zero if the header is invalid or has another version
	Notes  []Note
	// Skipped counts the lines that could not be decoded. It is 1 if the whole message was skipped.
	Skipped int
}

// Decode parses a stream message into b, and reuses b.Notes. Invalid input is counted in Skipped.
// The notes' strings can point into one copy of body, so keeping a string keeps the whole copy in
// memory.
func (b *Batch) Decode(offset int64, body []byte) {
	*b = Batch{Offset: offset, Notes: b.Notes[:0]}
	first, rest, _ := bytes.Cut(body, []byte("\n"))
	parsed := len(body) <= maxBodyBytes && json.Unmarshal(first, &b.Header) == nil
	if !parsed || b.Header.Version != Version || !b.Header.valid() {
		b.Header = Header{}
		b.Skipped = 1
		return
	}
	for text := range strings.Lines(string(rest)) {
		b.Notes = append(b.Notes, Note{})
		if n := &b.Notes[len(b.Notes)-1]; !n.decode(text) || !n.valid() {
			b.Notes = b.Notes[:len(b.Notes)-1]
			b.Skipped++
		}
	}
}

func (n *Note) decode(line string) bool {
	if decodeFast(line, n) {
		return true
	}
	*n = Note{}
	return json.Unmarshal([]byte(line), n) == nil
}

func (h *Header) valid() bool {
	const maxDropped = 1 << 40
	validSlack := h.Slack >= 0 && h.Slack <= 1
	validDropped := h.Dropped >= 0 && int64(h.Dropped) <= maxDropped
	validNames := len(h.Writer)+len(h.Program) <= 2*MaxText
	return isValidTime(h.Time) && validSlack && validDropped && validNames
}

func (n *Note) valid() bool {
	for _, text := range n.stringFields() {
		if len(*text) > MaxText {
			return false
		}
	}
	for key, waiting := range n.Busy {
		if len(key) > MaxText || waiting <= 0 {
			return false
		}
	}
	for _, instant := range [...]int64{n.Due, n.Next, n.Since} {
		if instant != 0 && !isValidTime(instant) {
			return false
		}
	}
	if !isValidTime(n.Time) || n.Attempt < 0 || n.Count < 0 || n.MoreWaiting < 0 {
		return false
	}
	if !n.Limited.isPartOf(n) {
		return false
	}
	switch n.Kind {
	case Retried, Postponed:
		return n.Next != 0
	case Failed, Succeeded, Late, Replayed, Corrected, Dropped, Stopped, Deferred:
		return true
	case Holding, Released, KeyHolding, KeyReleased, Acted:
		return n.Ref != "" && n.Since != 0
	}
	return false
}

func (l *Limited) isPartOf(n *Note) bool {
	for _, key := range l.Keys {
		if n.Busy[key] == 0 {
			return false
		}
	}
	validCount := l.Count >= 0 && l.Count <= n.Count
	validWaiting := l.MoreWaiting >= 0 && l.MoreWaiting <= n.MoreWaiting
	return validCount && validWaiting
}

func (n *Note) stringFields() [12]*string {
	return [...]*string{
		&n.Queue, &n.Destination, &n.ID, &n.Reason, &n.Ref, &n.Action, &n.By, &n.Filter, &n.Comment,
		&n.Key, &n.TimerKey, &n.LastError,
	}
}

func isValidTime(ms int64) bool { return ms > 0 && ms < MaxInstant }

// ValidTimeOrZero returns ms if it is in the range that notes allow, and otherwise 0. Due times
// need this check, because they come from headers that any publisher can set.
func ValidTimeOrZero(ms int64) int64 {
	if !isValidTime(ms) {
		return 0
	}
	return ms
}

// decodeFast decodes a note about a message several times faster than encoding/json. It accepts
// only the exact layout that a Writer produces. For any other line it returns false, and may have
// changed n. The strings in n can be substrings of line.
func decodeFast(line string, n *Note) bool {
	s := scanner{rest: line, ok: strings.HasPrefix(line, `{"kind":`) && utf8.ValidString(line)}
	n.Kind = Kind(s.readString(`{"kind":`))
	n.Time = s.readInt(`,"time":`)
	n.Queue = s.readString(`,"queue":`)
	n.Destination = s.readString(`,"destination":`)
	n.ID = s.readString(`,"id":`)
	attempt := s.readInt(`,"attempt":`)
	n.Attempt = int(attempt)
	n.Reason = s.readString(`,"reason":`)
	n.Due = s.readInt(`,"due":`)
	n.Next = s.readInt(`,"next":`)
	n.Again = s.skip(`,"again":true`)
	n.Key = s.readString(`,"key":`)
	n.EmptyKey = s.skip(`,"empty_key":true`)
	n.TimerKey = s.readString(`,"timer_key":`)
	return s.ok && s.rest == "}\n" && int64(n.Attempt) == attempt
}

// A scanner reads the fields of a JSON object in a fixed order. Reading an absent field returns the
// zero value. A syntax error sets the ok field to false.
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
			s.rest = s.rest[i+1:]
			if escaped {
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
