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

// droppedHeadersKey marks a stand-in, and says what it lacks. Its name is random, so a publisher cannot
// forge it. Headers with its prefix are not republished.
var droppedHeadersKey = "ladder-cut." + rand.Text()

// Cut reports whether these are the headers of a stand-in: a message that amqp091-go could not have
// read, without the headers that are to blame. what names them, each with the cause. A stand-in has
// the message's body and other properties, and settling it settles the message.
func Cut(headers amqp.Table) (summary string, dropped bool) {
	summary, dropped = headers[droppedHeadersKey].(string)
	return summary, dropped
}

// A stand-in leaves room for the headers that it gets on its way into a failed queue: a quarter of
// the frame, but at least reservedBytes.
const (
	reservedBytes   = 2048
	reservedHeaders = 128
)

// sanitizeHeader returns a readable frame in place of a content header that is not readable. It drops the
// headers that have a flaw, and then the largest ones until the others fit.
func sanitizeHeader(frame []byte, frameSize int) []byte {
	if len(frame) <= propertiesOffset {
		return frame // without the size of the body, no message can be made of it
	}
	var p properties
	var dropped dropSummary
	if !p.parse(frame) {
		dropped.add("the last properties", malformed)
	}
	entries := readableEntries(p.headers(), &dropped)
	p[headersIndex] = nil
	room := frameSize - max(frameSize/4, reservedBytes) - len(slices.Concat(p[:]...))
	slices.SortStableFunc(entries, func(a, b []byte) int { return cmp.Compare(len(a), len(b)) })
	var headers []byte
	for i, entry := range entries {
		switch {
		case i >= table.MaxElements-reservedHeaders:
			dropped.addEntry(entry, tooMany)
		case len(headers)+len(entry) > room:
			dropped.addEntry(entry, tooLarge)
		default:
			headers = append(headers, entry...)
		}
	}
	headers = append(append(headers, byte(len(droppedHeadersKey))), droppedHeadersKey...)
	headers = appendLongPrefixed(append(headers, 'S'), []byte(dropped.String()))
	p[headersIndex] = appendLongPrefixed(nil, headers)

	var flags uint16
	for i := range p {
		if p[i] != nil {
			flags |= flagOf(i)
		}
	}
	payload := slices.Concat(frame[frameHeaderSize:flagsOffset], binary.BigEndian.AppendUint16(nil, flags), slices.Concat(p[:]...))
	return append(appendLongPrefixed(slices.Clone(frame[:3]), payload), frame[len(frame)-1])
}

func appendLongPrefixed(b, value []byte) []byte {
	return append(binary.BigEndian.AppendUint32(b, uint32(len(value))), value...)
}

// readableEntries returns the entries of a table that amqp091-go can read, and notes the others.
func readableEntries(b []byte, dropped *dropSummary) (entries [][]byte) {
	for len(b) > 0 {
		_, value, _ := splitValue(b, shortPrefixed)
		rest, found := skipValue(value, 0)
		entry := b[:len(b)-len(rest)]
		switch {
		case found == noDefect:
			entries = append(entries, entry)
		case rest == nil:
			dropped.addEntry(entry, found+", with all headers after it")
		default:
			dropped.addEntry(entry, found)
		}
		b = rest
	}
	return entries
}

// dropSummary describes what a stand-in lacks, briefly enough for the smallest frame.
type dropSummary struct {
	listed   []string
	unlisted int
}

const maxListedDrops = 3

func (c *dropSummary) add(what string, why defect) {
	c.listed = append(c.listed, fmt.Sprintf("%s (%s)", what, why))
}

func (c *dropSummary) addEntry(entry []byte, why defect) {
	if len(c.listed) == maxListedDrops {
		c.unlisted++
		return
	}
	name := entry[1:min(len(entry), 1+int(entry[0]))]
	c.add(fmt.Sprintf("%.32q of %d bytes", name, len(entry)), why)
}

func (c *dropSummary) String() string {
	text := cmp.Or(strings.Join(c.listed, ", "), "bytes after the properties ("+string(tooLarge)+")")
	if c.unlisted > 0 {
		return fmt.Sprintf("%s and %d more", text, c.unlisted)
	}
	return text
}
