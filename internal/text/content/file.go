package content

import (
	"bytes"
	"errors"
	"fmt"
	"unicode/utf8"
)

// ErrEncoding is the error for a text file that is damaged or in another encoding, such as
// Windows-1252 or UTF-16 without a byte order mark.
var ErrEncoding = errors.New("the text is not UTF-8: save the file as UTF-8")

// CheckText returns [ErrEncoding] with a line number, unless [IsText] is true.
func CheckText(text []byte) error {
	for i := 0; i < len(text); {
		r, size := utf8.DecodeRune(text[i:])
		isInvalid := r == utf8.RuneError && size == 1
		if r == 0 || isInvalid {
			return fmt.Errorf("line %d: %w", Line(text, i), ErrEncoding)
		}
		i += size
	}
	return nil
}

// FileText returns the text of a file that a caller of package ops has passed. The file must be
// UTF-8, or UTF-16 with a byte order mark. The result is UTF-8 without a mark.
func FileText(file []byte) ([]byte, error) {
	if order := markedOrder(file); order != unknownOrder {
		file = fromUTF16(file, order, notUTF8)
	}
	if err := CheckText(file); err != nil {
		return nil, err
	}
	return TrimBOM(file), nil
}

// Line returns the line number, counted from 1, of the byte at the given offset.
func Line(text []byte, offset int) int { return 1 + bytes.Count(text[:offset], []byte("\n")) }
