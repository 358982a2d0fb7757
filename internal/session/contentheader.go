package session

import (
	"encoding/binary"

	"github.com/rabbitladder/ladder/internal/table"
)

// This file decides whether amqp091-go can read a content header. It follows read.go of that
// module, decodes no value and allocates nothing. FuzzGuard compares the two.

// A flaw is why amqp091-go cannot read a header.
type flaw string

const (
	flawless    flaw = ""
	tooLarge    flaw = "too large for a frame"
	tooDeep     flaw = "nested more than 32 deep"
	tooMany     flaw = "more than 8192 values"
	unknownType flaw = "a value of an unknown type"
	malformed   flaw = "malformed"
)

const (
	maxNesting = 32
	// flagsAt is where a content header has its flags, after the class, the weight and the size of
	// the body. Each flag, from the highest bit down, announces a property.
	flagsAt      = frameStart + 2 + 2 + 8
	propertiesAt = flagsAt + 2
	headersIndex = 2
)

// The size of a value is a number of bytes, or one of these.
const (
	shortSized = -1 // the first byte has the size of the rest
	longSized  = -4 // the first four bytes have it
)

// propertySizes has the sizes of the properties, from content-type to cluster-id.
var propertySizes = [...]int{
	shortSized, shortSized, longSized, 1, 1, shortSized, shortSized, shortSized, shortSized, 8,
	shortSized, shortSized, shortSized, shortSized,
}

// properties has the encoded properties of a message. Those that it lacks are nil.
type properties [len(propertySizes)][]byte

func flagOf(property int) uint16 { return 1 << (15 - property) }

// split returns the value at the start of b, and the rest. ok is false if b is too short.
func split(b []byte, size int) (value, rest []byte, ok bool) {
	n := int64(size)
	switch {
	case len(b) < -size:
		return nil, nil, false
	case size == shortSized:
		n = 1 + int64(b[0])
	case size == longSized:
		n = 4 + int64(binary.BigEndian.Uint32(b))
	}
	if n > int64(len(b)) {
		return nil, nil, false
	}
	return b[:n], b[n:], true
}

// read takes the properties of a whole frame. It returns false if the frame ends before they do.
func (p *properties) read(frame []byte) bool {
	if len(frame) <= propertiesAt {
		return false
	}
	flags, rest, ok := binary.BigEndian.Uint16(frame[flagsAt:]), frame[propertiesAt:len(frame)-1], true
	for i := 0; ok && i < len(p); i++ {
		if flags&flagOf(i) != 0 {
			p[i], rest, ok = split(rest, propertySizes[i])
		}
	}
	return ok
}

// headers returns the entries of the table of headers.
func (p *properties) headers() []byte {
	if p[headersIndex] == nil {
		return nil
	}
	return p[headersIndex][4:]
}

// readable reports whether amqp091-go can read a whole content header frame.
func readable(frame []byte, frameSize int) bool {
	var p properties
	return len(frame) <= frameSize && p.read(frame) && checkValues(p.headers(), true, 0) == flawless
}

// checkValues checks the contents of a table if named is true, and otherwise those of an array.
func checkValues(b []byte, named bool, depth int) (found flaw) {
	if depth > maxNesting {
		return tooDeep
	}
	for n := 0; len(b) > 0 && found == flawless; n++ {
		if n == table.MaxElements {
			return tooMany
		}
		if named {
			_, b, _ = split(b, shortSized) // skipValue notices if nothing is left
		}
		b, found = skipValue(b, depth)
	}
	return found
}

// skipValue checks the typed value at the start of b. rest is nil if the value's end is unknown.
func skipValue(b []byte, depth int) (rest []byte, found flaw) {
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
		size = longSized
	case 'L': // the specification's 64-bit integer, which amqp091-go lacks
		size, found = 8, unknownType
	default:
		return nil, unknownType
	}
	value, rest, ok := split(b[1:], size)
	switch {
	case !ok:
		return nil, malformed
	case b[0] == 'A' || b[0] == 'F':
		return rest, checkValues(value[4:], b[0] == 'F', depth+1)
	}
	return rest, found
}
