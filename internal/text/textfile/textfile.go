// Package textfile reads JSON as editors and shells save it: in UTF-8 or UTF-16, with or without a
// byte-order mark.
package textfile

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"unicode/utf16"
	"unicode/utf8"
)

// ErrEncoding is the error for a file that is damaged or uses another encoding, such as Latin-1.
var ErrEncoding = errors.New("the text is neither UTF-8 nor UTF-16: save the file as UTF-8")

// Decode converts a file to UTF-8 without a byte-order mark. If the text is invalid, the error
// wraps [ErrEncoding] and includes the line number.
func Decode(file []byte) ([]byte, error) {
	if detectByteOrder(file) != nil {
		r, _ := NewReader(bytes.NewReader(file)) // reading from memory cannot fail
		file, _ = io.ReadAll(r)
	}
	for i := 0; i < len(file); {
		r, size := utf8.DecodeRune(file[i:])
		isInvalid := r == utf8.RuneError && size == 1
		if r == 0 || isInvalid { // a NUL suggests UTF-32
			return nil, fmt.Errorf("line %d: %w", Line(file, i), ErrEncoding)
		}
		i += size
	}
	return bytes.TrimPrefix(file, []byte("\ufeff")), nil
}

// Line returns the line number, counted from 1, of the byte at the given offset.
func Line(text []byte, offset int) int { return 1 + bytes.Count(text[:offset], []byte("\n")) }

// NewReader returns a reader that converts UTF-16 to UTF-8, and leaves other input unchanged. A
// byte-order mark is not removed. Damaged UTF-16 becomes invalid UTF-8, so that the caller can
// detect the damage. Substituting U+FFFD would silently change the data.
func NewReader(in io.Reader) (io.Reader, error) {
	buffered := bufio.NewReader(in)
	start, err := buffered.Peek(2)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	if order := detectByteOrder(start); order != nil {
		return &utf16Reader{in: buffered, order: order}, nil
	}
	return buffered, nil
}

// detectByteOrder returns the byte order of UTF-16 text, or nil for other text. Two bytes are
// enough, because JSON begins with a byte-order mark or an ASCII character.
func detectByteOrder(start []byte) binary.ByteOrder {
	if len(start) < 2 {
		return nil
	}
	for _, order := range []binary.ByteOrder{binary.LittleEndian, binary.BigEndian} {
		if first := order.Uint16(start); first == '\ufeff' || first < utf8.RuneSelf {
			return order
		}
	}
	return nil
}

type utf16Reader struct {
	in    *bufio.Reader
	order binary.ByteOrder
	out   bytes.Buffer
}

const surrogatePairBytes = 4

// Read blocks for the first character only. After that, it converts only buffered input.
func (u *utf16Reader) Read(into []byte) (int, error) {
	canAddMore := func() bool { return u.out.Len() < len(into) && u.in.Buffered() >= surrogatePairBytes }
	for u.out.Len() == 0 || canAddMore() {
		if err := u.convertRune(); err != nil {
			return 0, err
		}
	}
	return u.out.Read(into)
}

func (u *utf16Reader) convertRune() error {
	const invalid = 0xff
	data, err := u.in.Peek(2)
	if len(data) == 1 && errors.Is(err, io.EOF) { // half a character
		_, _ = u.in.Discard(1)
		return u.out.WriteByte(invalid)
	}
	if err != nil {
		return err
	}
	r := rune(u.order.Uint16(data))
	_, _ = u.in.Discard(2)
	if utf16.IsSurrogate(r) {
		if data, _ = u.in.Peek(2); len(data) < 2 {
			return u.out.WriteByte(invalid)
		}
		if r = utf16.DecodeRune(r, rune(u.order.Uint16(data))); r == utf8.RuneError {
			return u.out.WriteByte(invalid)
		}
		_, _ = u.in.Discard(2)
	}
	_, err = u.out.WriteRune(r)
	return err
}
