package session

import (
	"cmp"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/table"
)

// cutHeader marks a stand-in, and says what it lacks. Its name is random, so a publisher cannot
// forge it. Headers with its prefix are not republished.
var cutHeader = "ladder-cut." + rand.Text()

// Cut reports whether these are the headers of a stand-in: a message that amqp091-go could not have
// read, without the headers that are to blame. what names them, each with the cause. A stand-in has
// the message's body and other properties, and settling it settles the message.
func Cut(headers amqp.Table) (what string, cut bool) {
	what, cut = headers[cutHeader].(string)
	return what, cut
}

// A stand-in leaves room for the headers that it gets on its way into a failed queue: a quarter of
// the frame, but at least spareBytes.
const (
	spareBytes   = 2048
	spareHeaders = 128
)

// standIn returns a readable frame in place of a content header that is not readable. It drops the
// headers that have a flaw, and then the largest ones until the others fit.
func standIn(frame []byte, frameSize int) []byte {
	if len(frame) <= propertiesAt {
		return frame // without the size of the body, no message can be made of it
	}
	var p properties
	var dropped cuts
	if !p.read(frame) {
		dropped.note("the last properties", malformed)
	}
	entries := flawlessEntries(p.headers(), &dropped)
	p[headersIndex] = nil
	room := frameSize - max(frameSize/4, spareBytes) - len(slices.Concat(p[:]...))
	slices.SortStableFunc(entries, func(a, b []byte) int { return cmp.Compare(len(a), len(b)) })
	var headers []byte
	for i, entry := range entries {
		switch {
		case i >= table.MaxElements-spareHeaders:
			dropped.noteEntry(entry, tooMany)
		case len(headers)+len(entry) > room:
			dropped.noteEntry(entry, tooLarge)
		default:
			headers = append(headers, entry...)
		}
	}
	headers = append(append(headers, byte(len(cutHeader))), cutHeader...)
	headers = appendLong(append(headers, 'S'), []byte(dropped.String()))
	p[headersIndex] = appendLong(nil, headers)

	var flags uint16
	for i := range p {
		if p[i] != nil {
			flags |= flagOf(i)
		}
	}
	payload := slices.Concat(frame[frameStart:flagsAt], binary.BigEndian.AppendUint16(nil, flags), slices.Concat(p[:]...))
	return append(appendLong(slices.Clone(frame[:3]), payload), frame[len(frame)-1])
}

func appendLong(b, value []byte) []byte {
	return append(binary.BigEndian.AppendUint32(b, uint32(len(value))), value...)
}

// flawlessEntries returns the entries of a table that amqp091-go can read, and notes the others.
func flawlessEntries(b []byte, dropped *cuts) (entries [][]byte) {
	for len(b) > 0 {
		_, value, _ := split(b, shortSized)
		rest, found := skipValue(value, 0)
		entry := b[:len(b)-len(rest)]
		switch {
		case found == flawless:
			entries = append(entries, entry)
		case rest == nil:
			dropped.noteEntry(entry, found+", with all headers after it")
		default:
			dropped.noteEntry(entry, found)
		}
		b = rest
	}
	return entries
}

// cuts describes what a stand-in lacks, briefly enough for the smallest frame.
type cuts struct {
	first []string
	more  int
}

const namedCuts = 3

func (c *cuts) note(what string, why flaw) {
	c.first = append(c.first, fmt.Sprintf("%s (%s)", what, why))
}

func (c *cuts) noteEntry(entry []byte, why flaw) {
	if len(c.first) == namedCuts {
		c.more++
		return
	}
	name := entry[1:min(len(entry), 1+int(entry[0]))]
	c.note(fmt.Sprintf("%.32q of %d bytes", name, len(entry)), why)
}

func (c *cuts) String() string {
	text := cmp.Or(strings.Join(c.first, ", "), "bytes after the properties ("+string(tooLarge)+")")
	if c.more > 0 {
		return fmt.Sprintf("%s and %d more", text, c.more)
	}
	return text
}
