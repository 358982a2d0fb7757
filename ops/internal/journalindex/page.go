package journalindex

import (
	"encoding/binary"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/internal/text/cause"
)

const notesPerPage = 1 << 13

// A page stores notes (journal records) about messages, in about 60 bytes each. Strings that many
// notes share are stored once, in sources, groups and keys. A page is append-only, so copies stay
// valid.
type page struct {
	firstOffset, lastOffset int64 // in the stream
	baseTime                int64 // the times of the notes are stored relative to this
	notes, waitEnds         int   // number of all notes, and of the notes about a delivered retry
	data                    []byte
	sources                 []Source
	groups                  []reasonGroup
	keys                    []string
}

// A Source has the values that many journal notes share. They come from a [journal.Note] and from
// the header of its batch.
type Source struct {
	Kind                            journal.Kind
	Again, HasKey                   bool
	Queue, Destination, Program, By string
	Slack                           float64
}

// A reasonGroup stands for error texts that differ only in details such as IDs. The field cause is
// the text without these details. The field example is the group's first full text. Each note
// stores only how its own text differs from the example.
type reasonGroup struct{ cause, example string }

// A noteHeader has the numbers that begin a note in page.data, each as a varint. They are followed
// by an index into page.keys if the note has a customer key, then by the ID, the middle of the
// reason and the timer key.
type noteHeader struct {
	offset               int64 // relative to page.firstOffset
	time                 int64 // relative to page.baseTime
	due, next            int64 // relative to the note's time
	attempt              int64
	source               int64 // index into page.sources
	group                int64 // index into page.groups
	prefixLen, suffixLen int64 // the bytes that the reason shares with its group's example
	idLen, middleLen     int64
	timerKeyLen          int64
}

// appendTo appends the encoded header to data.
func (h *noteHeader) appendTo(data []byte) []byte {
	for _, number := range [...]int64{
		h.offset, h.time, h.due, h.next, h.attempt, h.source, h.group,
		h.prefixLen, h.suffixLen, h.idLen, h.middleLen, h.timerKeyLen,
	} {
		data = binary.AppendVarint(data, number)
	}
	return data
}

// read decodes the header at data[at:], and returns where the header ends.
func (h *noteHeader) read(data []byte, at int) (end int) {
	readNumber := func() int64 {
		number, size := binary.Varint(data[at:])
		at += size
		return number
	}
	h.offset = readNumber()
	h.time = readNumber()
	h.due = readNumber()
	h.next = readNumber()
	h.attempt = readNumber()
	h.source = readNumber()
	h.group = readNumber()
	h.prefixLen = readNumber()
	h.suffixLen = readNumber()
	h.idLen = readNumber()
	h.middleLen = readNumber()
	h.timerKeyLen = readNumber()
	return at
}

// An encoder appends notes to the last page. The map values are indexes into that page's slices.
type encoder struct {
	sources map[Source]int
	groups  map[string]int // by cause
	keys    map[string]int
	cause   []byte
}

func (enc *encoder) write(p *page, b *journal.Batch, n *journal.Note) {
	if p.notes == 0 {
		p.firstOffset = b.Offset
		p.baseTime = n.Time
		enc.sources = map[Source]int{}
		enc.groups = map[string]int{}
		enc.keys = map[string]int{}
	}
	p.lastOffset = b.Offset
	p.notes++
	if n.Again {
		p.waitEnds++
	}

	source := enc.sourceIndex(p, b, n)
	reason := n.Reason + n.Comment // a note about a message has only one of them
	group := enc.groupIndex(p, reason, n.Key)
	prefixLen, suffixLen := commonAffixes(reason, p.groups[group].example)
	middle := reason[prefixLen : len(reason)-suffixLen]
	h := noteHeader{
		offset:      b.Offset - p.firstOffset,
		time:        n.Time - p.baseTime,
		due:         n.Due - n.Time,
		next:        n.Next - n.Time,
		attempt:     int64(n.Attempt),
		source:      int64(source),
		group:       int64(group),
		prefixLen:   int64(prefixLen),
		suffixLen:   int64(suffixLen),
		idLen:       int64(len(n.ID)),
		middleLen:   int64(len(middle)),
		timerKeyLen: int64(len(n.TimerKey)),
	}
	p.data = h.appendTo(p.data)
	// The key is not part of Source, because many keys would multiply the sources.
	if p.sources[source].HasKey {
		key := enc.keyIndex(p, n.Key)
		p.data = binary.AppendVarint(p.data, int64(key))
	}
	p.data = append(p.data, n.ID...)
	p.data = append(p.data, middle...)
	p.data = append(p.data, n.TimerKey...)
	if p.notes == notesPerPage {
		p.data = slices.Clone(p.data) // free the unused capacity
	}
}

// sourceIndex returns the index of a note's source in p.sources, and adds the source if it is new.
func (enc *encoder) sourceIndex(p *page, b *journal.Batch, n *journal.Note) int {
	source := Source{
		Kind:        n.Kind,
		Again:       n.Again,
		HasKey:      n.Key != "" || n.EmptyKey,
		Queue:       n.Queue,
		Destination: n.Destination,
		Program:     b.Header.Program,
		By:          n.By,
		Slack:       b.Header.Slack,
	}
	if i, known := enc.sources[source]; known {
		return i
	}
	source.Kind = journal.Kind(strings.Clone(string(n.Kind)))
	source.Queue = strings.Clone(n.Queue)
	source.Destination = strings.Clone(n.Destination)
	i := len(p.sources)
	p.sources = append(p.sources, source)
	enc.sources[source] = i
	return i
}

// groupIndex returns the index of a reason's group in p.groups, and adds the group if it is new.
func (enc *encoder) groupIndex(p *page, reason, key string) int {
	enc.cause = cause.Append(enc.cause[:0], reason, key)
	if i, known := enc.groups[string(enc.cause)]; known {
		return i
	}
	example := strings.Clone(reason)
	general := example // equal texts share their memory
	if general != string(enc.cause) {
		general = string(enc.cause)
	}
	i := len(p.groups)
	p.groups = append(p.groups, reasonGroup{cause: general, example: example})
	enc.groups[general] = i
	return i
}

// keyIndex returns the index of a key in p.keys, and adds the key if it is new.
func (enc *encoder) keyIndex(p *page, key string) int {
	if i, known := enc.keys[key]; known {
		return i
	}
	i := len(p.keys)
	p.keys = append(p.keys, strings.Clone(key))
	enc.keys[p.keys[i]] = i
	return i
}

// commonAffixes returns the lengths of the common prefix and the common suffix, without overlap.
func commonAffixes(a, b string) (head, tail int) {
	limit := min(len(a), len(b))
	for head < limit && a[head] == b[head] {
		head++
	}
	for head+tail < limit && a[len(a)-1-tail] == b[len(b)-1-tail] {
		tail++
	}
	return head, tail
}

// An Entry is a decoded note about a message. Times are Unix milliseconds, or 0 if unset.
type Entry struct {
	*Source
	Time, Due, Next int64
	Attempt         int
	ID, TimerKey    []byte // must not be changed
	Key             string

	index    int // sequence number in the View; set only by View.All
	position position
	offset   int64
	group    *reasonGroup
	// The reason is group.example with everything between a prefix and a suffix replaced by middle.
	prefixLen, suffixLen int
	middle               []byte
}

// A position locates a note by the index of its page and its first byte in page.data.
type position struct{ page, start int32 }

// Reason returns the error of an attempt, or the comment of an operator.
func (e *Entry) Reason() string {
	example := e.group.example
	if e.prefixLen == len(example) && len(e.middle) == 0 {
		return example
	}
	return example[:e.prefixLen] + string(e.middle) + example[len(example)-e.suffixLen:]
}

// Cause returns the reason without the details that differ between messages, such as IDs.
func (e *Entry) Cause() string { return e.group.cause }

// read decodes the note at p.data[at:] into e, and returns where the next note starts.
func (p *page) read(e *Entry, at int) (next int) {
	var h noteHeader
	at = h.read(p.data, at)
	e.offset = p.firstOffset + h.offset
	e.Time = p.baseTime + h.time
	e.Due = e.Time + h.due
	e.Next = e.Time + h.next
	e.Attempt = int(h.attempt)
	e.Source = &p.sources[h.source]
	e.group = &p.groups[h.group]
	e.prefixLen = int(h.prefixLen)
	e.suffixLen = int(h.suffixLen)
	e.Key = ""
	if e.HasKey {
		key, size := binary.Varint(p.data[at:])
		e.Key = p.keys[key]
		at += size
	}
	idEnd := at + int(h.idLen)
	middleEnd := idEnd + int(h.middleLen)
	next = middleEnd + int(h.timerKeyLen)
	e.ID = p.data[at:idEnd]
	e.middle = p.data[idEnd:middleEnd]
	e.TimerKey = p.data[middleEnd:next]
	return next
}
