package timerlines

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

// maxLine is the most bytes of a line in its file. A timer fits, even in UTF-16 and with an escape
// for each character.
const maxLine = 4 << 20

// eachLine calls do with each line of JSON lines that is not blank, in UTF-8. It stops reading at
// the first error, which it returns with the line's number, or after most bytes of text.
func eachLine(in io.Reader, most int, do func(number int, line []byte) error) error {
	buffered := bufio.NewReader(in)
	start, err := buffered.Peek(2)
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	lines := bufio.NewScanner(buffered)
	lines.Buffer(nil, maxLine)
	// JSON begins with a byte-order mark or with ASCII.
	for _, order := range []binary.ByteOrder{binary.LittleEndian, binary.BigEndian} {
		if len(start) == 2 && (order.Uint16(start) == '\ufeff' || order.Uint16(start) < utf8.RuneSelf) {
			lines.Split(utf16Lines(order))
		}
	}
	number, size := 1, 0
	// After a read error, a scanner still returns the incomplete line.
	for ; lines.Scan() && lines.Err() == nil; number++ {
		size += len(lines.Bytes()) + 1
		line := bytes.Trim(lines.Bytes(), "\ufeff \t\r") // joined files have a mark on later lines, too
		switch {
		case size > most:
			return fmt.Errorf("line %d: the input must have at most %d MiB: split it", number, most>>20)
		case !utf8.Valid(line):
			return fmt.Errorf("line %d: the text is neither UTF-8 nor UTF-16: save the file as UTF-8", number)
		case len(line) > 0:
			if err := do(number, line); err != nil {
				return fmt.Errorf("line %d: %w", number, err)
			}
		}
	}
	if errors.Is(lines.Err(), bufio.ErrTooLong) {
		return fmt.Errorf("line %d: must have at most %d MiB: write one timer on each line", number, maxLine>>20)
	}
	return lines.Err()
}

// utf16Lines splits UTF-16, as PowerShell writes it, into lines of UTF-8. A damaged line becomes
// invalid UTF-8, because a replacement character would change a key or a body unnoticed.
func utf16Lines(order binary.ByteOrder) bufio.SplitFunc {
	invalid := []byte{0xff}
	return func(data []byte, atEOF bool) (advance int, line []byte, err error) {
		line = []byte{}
		for advance+2 <= len(data) {
			r := rune(order.Uint16(data[advance:]))
			advance += 2
			if r == '\n' {
				return advance, bytes.TrimSuffix(line, []byte("\r")), nil
			}
			if utf16.IsSurrogate(r) && advance+2 <= len(data) {
				if pair := utf16.DecodeRune(r, rune(order.Uint16(data[advance:]))); pair != utf8.RuneError {
					r, advance = pair, advance+2
				}
			}
			if utf16.IsSurrogate(r) {
				line = append(line, invalid...)
			} else {
				line = utf8.AppendRune(line, r)
			}
		}
		switch {
		case !atEOF || len(data) == 0:
			return 0, nil, nil
		case advance < len(data): // half a character
			return len(data), invalid, nil
		}
		return advance, line, nil
	}
}
