package timerlines

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"unicode/utf8"

	"github.com/rabbitladder/ladder/internal/text/textfile"
)

// maxLineBytes is enough for the largest timer, even if JSON escapes each of its characters.
const maxLineBytes = 4 << 20

// eachLine calls do with each non-blank line, converted to UTF-8. It stops at the first error, and
// adds the line number. More than maxBytes of text is an error.
func eachLine(in io.Reader, maxBytes int, do func(number int, line []byte) error) error {
	text, err := textfile.NewReader(in)
	if err != nil {
		return err
	}
	lines := bufio.NewScanner(text)
	lines.Buffer(nil, maxLineBytes)
	number, size := 1, 0
	// After a read error, a scanner still returns the incomplete line.
	for ; lines.Scan() && lines.Err() == nil; number++ {
		size += len(lines.Bytes()) + 1
		line := bytes.Trim(lines.Bytes(), "\ufeff \t\r") // concatenated files have byte-order marks on later lines, too
		switch {
		case size > maxBytes:
			return fmt.Errorf("line %d: the input must have at most %d MiB: split it", number, maxBytes>>20)
		case !utf8.Valid(line):
			return fmt.Errorf("line %d: %w", number, textfile.ErrEncoding)
		case len(line) > 0:
			if err := do(number, line); err != nil {
				return fmt.Errorf("line %d: %w", number, err)
			}
		}
	}
	if errors.Is(lines.Err(), bufio.ErrTooLong) {
		return fmt.Errorf("line %d: must have at most %d MiB: write one timer on each line", number, maxLineBytes>>20)
	}
	return lines.Err()
}
