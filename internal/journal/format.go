// Package journal writes notes into a ladder's stream, and reads them back.
package journal

import (
	"bytes"
	"encoding/json"
	"strings"
)

// This file is the journal's format, which is part of the wire contract. A message is a batch: lines
// of JSON, first a Header and then the notes. Instants are milliseconds since 1970 UTC.

const (
	// Version is the version of the format. New fields and new kinds do not change it.
	Version = 1
	// ContentType is that of a batch.
	ContentType = "application/x-ndjson"
)

// A Header is the first line of a batch.
type Header struct {
	Version int `json:"journal"`
	// Writer is a random text, and Number counts its batches from 1. A batch that was not confirmed
	// is sent again with the same number.
	Writer string `json:"writer"`
	Number int64  `json:"number"`
	// Time is when the batch was first sent.
	Time int64 `json:"time"`
	// Program says which program on which machine has written it.
	Program string `json:"program"`
	// Slack is that of the writer's ladder: how much longer than its delay a retry may wait.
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
)

// The other kinds. Their notes have a Ref.
const (
	// Holding is repeated every HoldingEvery, so that the hold of a consumer that was killed ends.
	Holding  Kind = "holding"
	Released Kind = "released"
	// Acted replaces an earlier note with the same Ref.
	Acted Kind = "acted"
)

// A Note is one line of a batch.
type Note struct {
	Kind        Kind   `json:"kind"`
	Time        int64  `json:"time"`
	Queue       string `json:"queue,omitempty"`
	Destination string `json:"destination,omitempty"`
	ID          string `json:"id,omitempty"`
	Attempt     int    `json:"attempt,omitempty"`
	// Reason is the error of an attempt or an action.
	Reason string `json:"reason,omitempty"`
	// Due is when the attempt was due, and Next when the next one is.
	Due  int64 `json:"due,omitempty"`
	Next int64 `json:"next,omitempty"`
	// Again is true if the message came as a retry. The note then ends the wait that began with the
	// note whose Queue and ID are the same, and whose Next is this one's Due.
	Again bool `json:"again,omitempty"`

	// Ref is a random text that all notes of a hold or an action share, and Since is when that began.
	Ref   string `json:"ref,omitempty"`
	Since int64  `json:"since,omitempty"`

	Action     string `json:"action,omitempty"`
	By         string `json:"by,omitempty"`
	Filter     string `json:"filter,omitempty"`
	Comment    string `json:"note,omitempty"`
	Count      int    `json:"count,omitempty"`
	Unfinished bool   `json:"unfinished,omitempty"`
}

// MaxText is the most bytes of each text in a note.
const MaxText = 1 << 10

// maxBodyBytes is the size of the largest batch that a reader accepts. A writer's have about 64 KiB.
const maxBodyBytes = 1 << 20

// MaxInstant is the end of the year 9998. Later times can have no spelling in RFC 3339.
const MaxInstant = 253370764800000

// encodeLine returns a value as a line of JSON.
func encodeLine[T Header | Note](value *T) []byte {
	text, _ := json.Marshal(value) //nolint:errchkjson // both have only texts, finite numbers and booleans
	return append(text, '\n')
}

// A Batch is a message of the stream.
type Batch struct {
	Offset int64
	Header Header // zero if it was not understood
	Notes  []Note
	// Skipped counts the lines that were not understood, or 1 for the whole message.
	Skipped int
}

// Decode reads a message into the batch, and reuses its memory. It accepts any body. A text of a note
// about a message can keep the whole body in memory.
func (b *Batch) Decode(offset int64, body []byte) {
	*b = Batch{Offset: offset, Notes: b.Notes[:0]}
	first, rest, _ := bytes.Cut(body, []byte("\n"))
	if len(body) > maxBodyBytes || json.Unmarshal(first, &b.Header) != nil || b.Header.Version != Version || !b.Header.valid() {
		b.Header, b.Skipped = Header{}, 1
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
	return isValidTime(h.Time) && h.Slack >= 0 && h.Slack <= 1 && h.Dropped >= 0 && h.Dropped <= 1<<40 && len(h.Writer)+len(h.Program) <= 2*MaxText
}

func (n *Note) valid() bool {
	for _, text := range n.stringFields() {
		if len(*text) > MaxText {
			return false
		}
	}
	for _, instant := range [...]int64{n.Due, n.Next, n.Since} {
		if instant != 0 && !isValidTime(instant) {
			return false
		}
	}
	if !isValidTime(n.Time) || n.Attempt < 0 || n.Count < 0 {
		return false
	}
	switch n.Kind {
	case Retried, Postponed:
		return n.Next != 0
	case Failed, Succeeded, Late, Replayed, Corrected, Dropped:
		return true
	case Holding, Released, Acted:
		return n.Ref != "" && n.Since != 0
	}
	return false
}

func (n *Note) stringFields() [9]*string {
	return [...]*string{&n.Queue, &n.Destination, &n.ID, &n.Reason, &n.Ref, &n.Action, &n.By, &n.Filter, &n.Comment}
}

func isValidTime(ms int64) bool { return ms > 0 && ms < MaxInstant }

// Instant returns ms if a note can have it, and otherwise 0. A publisher can claim any due time.
func Instant(ms int64) int64 {
	if !isValidTime(ms) {
		return 0
	}
	return ms
}
