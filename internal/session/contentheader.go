package session

import (
	"encoding/binary"

	"github.com/rabbitladder/ladder/internal/table"
)

// This file decides whether amqp091-go can read a content header. The code mirrors amqp091-go's
// read.go, but decodes no value and allocates nothing. FuzzHeaderFilter checks that both agree.

// A defect is the reason why amqp091-go cannot read a header.
type defect string

const (
	noDefect    defect = ""
	tooLarge    defect = "too large for a frame"
	tooDeep     defect = "nested more than 32 deep"
	tooMany     defect = "more than 8192 values"
	unknownType defect = "a value of an unknown type"
	malformed   defect = "malformed"
)

const (
	maxNesting = 32
	// flagsOffset is the position of the property flags in a content header frame, after the class,
	// the weight and the body size. Each flag, from the highest bit down, says whether a property
	// is present.
	flagsOffset      = frameHeaderSize + 2 + 2 + 8
	propertiesOffset = flagsOffset + 2
	headersIndex     = 2
)

// These pseudo-sizes stand for values of variable length.
const (
	shortPrefixed = -1 // the value begins with a one-byte length
	longPrefixed  = -4 // the value begins with a four-byte length
)

// propertySizes has the sizes of the properties, from content-type to cluster-id.
var propertySizes = [...]int{
	shortPrefixed, shortPrefixed, longPrefixed, 1, 1, shortPrefixed, shortPrefixed, shortPrefixed, shortPrefixed, 8,
	shortPrefixed, shortPrefixed, shortPrefixed, shortPrefixed,
}

// properties holds the encoded properties of a message. Absent properties are nil.
type properties [len(propertySizes)][]byte

func flagOf(property int) uint16 { return 1 << (15 - property) }

// splitValue returns the value at the start of b, and the rest. ok is false if b is too short.
func splitValue(b []byte, size int) (value, rest []byte, ok bool) {
	n := int64(size)
	switch {
	case len(b) < -size:
		return nil, nil, false
	case size == shortPrefixed:
		n = 1 + int64(b[0])
	case size == longPrefixed:
		n = 4 + int64(binary.BigEndian.Uint32(b))
	}
	if n > int64(len(b)) {
		return nil, nil, false
	}
	return b[:n], b[n:], true
}

// parse fills p from a content header frame. It returns false if the frame is truncated.
func (p *properties) parse(frame []byte) bool {
	if len(frame) <= propertiesOffset {
		return false
	}
	flags, rest, ok := binary.BigEndian.Uint16(frame[flagsOffset:]), frame[propertiesOffset:len(frame)-1], true
	for i := 0; ok && i < len(p); i++ {
		if flags&flagOf(i) != 0 {
			p[i], rest, ok = splitValue(rest, propertySizes[i])
		}
	}
	return ok
}

// headers returns the encoded entries of the headers table, without its length prefix.
func (p *properties) headers() []byte {
	if p[headersIndex] == nil {
		return nil
	}
	return p[headersIndex][4:]
}

// isReadable reports whether amqp091-go can read a whole content header frame.
func isReadable(frame []byte, frameSize int) bool {
	var p properties
	return len(frame) <= frameSize && p.parse(frame) && checkValues(p.headers(), true, 0) == noDefect
}

// checkValues returns the first defect in the encoded contents of a table or an array.
func checkValues(b []byte, isTable bool, depth int) (found defect) {
	if depth > maxNesting {
		return tooDeep
	}
	for n := 0; len(b) > 0 && found == noDefect; n++ {
		if n == table.MaxElements {
			return tooMany
		}
		if isTable {
			_, b, _ = splitValue(b, shortPrefixed) // skip the name; skipValue reports a truncated entry
		}
		b, found = skipValue(b, depth)
	}
	return found
}

// skipValue checks the typed value at the start of b. rest is nil if the value's end is unknown.
func skipValue(b []byte, depth int) (rest []byte, found defect) {
	if len(b) == 0 {
		return nil, malformed
	}
	var size int
	switch b[0] {
	case 'V':
	case 't', 'b', 'B':
		size = 1
	case 's', 'u':
		size = 2
	case 'I', 'i', 'f':
		size = 4
	case 'D':
		size = 5
	case 'l', 'd', 'T':
		size = 8
	case 'S', 'x', 'A', 'F':
		size = longPrefixed
	case 'L': // the specification's 64-bit integer, which amqp091-go lacks
		size, found = 8, unknownType
	default:
		return nil, unknownType
	}
	value, rest, ok := splitValue(b[1:], size)
	switch {
	case !ok:
		return nil, malformed
	case b[0] == 'A' || b[0] == 'F':
		return rest, checkValues(value[4:], b[0] == 'F', depth+1)
	}
	return rest, found
}
