// Package sheet writes lists as CSV for spreadsheets. A list does not have to fit into memory.
//
// A file is UTF-8 with a byte order mark, has commas between cells and ends its lines with CRLF.
// The text of messages is untrusted, so formulas and control characters in cells are escaped.
package sheet

import (
	"encoding/csv"
	"io"
	"iter"
	"time"
)

// A Writer writes values as rows. It writes nothing before the first call of Write or Close.
type Writer[T any] struct {
	out     io.Writer
	csv     *csv.Writer // nil until the heading is written
	heading []string
	row     func(T) []string
}

// New returns a writer for any list. The row function returns one cell per column of the heading.
func New[T any](w io.Writer, heading []string, row func(T) []string) *Writer[T] {
	return &Writer[T]{out: w, heading: heading, row: row}
}

// Write adds a row.
func (w *Writer[T]) Write(value T) error {
	if err := w.ensureHeading(); err != nil {
		return err
	}
	cells := w.row(value)
	for i, cell := range cells {
		cells[i] = sanitizeCell(cell)
	}
	return w.csv.Write(cells)
}

// Close flushes the output, but leaves the [io.Writer] open. Even an empty list gets a heading.
func (w *Writer[T]) Close() error {
	if err := w.ensureHeading(); err != nil {
		return err
	}
	w.csv.Flush()
	return w.csv.Error()
}

func (w *Writer[T]) ensureHeading() error {
	if w.csv != nil {
		return nil
	}
	// Without the byte order mark, Excel reads the file in the code page of the system.
	if _, err := io.WriteString(w.out, "\ufeff"); err != nil {
		return err
	}
	w.csv = csv.NewWriter(w.out)
	w.csv.UseCRLF = true
	return w.csv.Write(w.heading)
}

// Time formats t as two cells: the date with the time of day, and the UTC offset. Both are empty
// for the zero time. The offset is separate because spreadsheets do not recognize a date with an
// offset. Without the offset, times would be ambiguous when the clocks go back.
func Time(t time.Time, zone *time.Location) (clock, offset string) {
	if t.IsZero() {
		return "", ""
	}
	t = t.In(zone)
	return t.Format(time.DateTime), "UTC" + t.Format("-07:00")
}

// A Target is a [Writer] or a [Sorted]. Both types escape control characters in cells. Do not give
// them an [io.Writer] that also escapes control characters: it would break the CRLF line endings.
type Target[T any] interface {
	Write(row T) error
	Close() error
}

// WriteAll writes a whole sheet.
func WriteAll[T any](to Target[T], rows iter.Seq[T]) error {
	for row := range rows {
		if err := to.Write(row); err != nil {
			return err
		}
	}
	return to.Close()
}
