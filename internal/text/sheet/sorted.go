package sheet

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"time"
)

// spillThreshold is the number of bytes at which a sorter moves its lines to a temporary file.
const spillThreshold = 8 << 20

// A line is a row encoded as CSV, with its time in Unix milliseconds.
type line struct {
	At   int64
	Text []byte
}

func (l line) compare(other line) int {
	if l.At != other.At {
		return cmp.Compare(l.At, other.At)
	}
	return bytes.Compare(l.Text, other.Text)
}

// A sorter orders lines by their time, and then by their text. Lines without a time come last. A
// long list is moved to a temporary file in sorted batches, called runs, which writeTo merges.
type sorter struct {
	lines   []line
	size    int // total bytes in lines
	file    *os.File
	runEnds []int64 // the offset in file at which each run ends
}

func (s *sorter) add(at time.Time, text []byte) error {
	l := line{at.UnixMilli(), bytes.Clone(text)}
	if at.IsZero() {
		l.At = math.MaxInt64
	}
	s.lines = append(s.lines, l)
	s.size += len(text)
	if s.size < spillThreshold {
		return nil
	}
	if err := s.spill(); err != nil {
		return fmt.Errorf("sorting a list of over %d MiB needs a temporary file: %w", spillThreshold>>20, err)
	}
	return nil
}

func (s *sorter) spill() (err error) {
	if s.file == nil {
		if s.file, err = os.CreateTemp("", "ladder-*"); err != nil {
			return err
		}
		// Unlink the open file, so that no message bodies stay on disk if the process is killed.
		// This fails on Windows, so the discard method tries again after closing the file.
		_ = os.Remove(s.file.Name())
	}
	slices.SortFunc(s.lines, line.compare)
	out := bufio.NewWriter(s.file)
	encoder := gob.NewEncoder(out)
	for _, l := range s.lines {
		if err := encoder.Encode(l); err != nil {
			return err
		}
	}
	if err := out.Flush(); err != nil {
		return err
	}
	end, err := s.file.Seek(0, io.SeekCurrent)
	s.lines = nil
	s.size = 0
	s.runEnds = append(s.runEnds, end)
	return err
}

// A sortedRun is a sorted part of a list. Calling next after the last line returns io.EOF.
type sortedRun struct {
	head line
	next func() (line, error)
}

// runs returns a sortedRun for the lines in memory, and another for each batch in the file.
func (s *sorter) runs() []sortedRun {
	slices.SortFunc(s.lines, line.compare)
	nextInMemory := func() (l line, err error) {
		if len(s.lines) == 0 {
			return l, io.EOF
		}
		l, s.lines = s.lines[0], s.lines[1:]
		return l, nil
	}
	runs := []sortedRun{{next: nextInMemory}}
	var start int64
	for _, end := range s.runEnds {
		decoder := gob.NewDecoder(io.NewSectionReader(s.file, start, end-start))
		nextInFile := func() (l line, err error) {
			err = decoder.Decode(&l)
			return l, err
		}
		runs = append(runs, sortedRun{next: nextInFile})
		start = end
	}
	return runs
}

func (s *sorter) writeTo(out io.Writer) error {
	var waiting []sortedRun // sorted by head, with the smallest last
	advance := func(r sortedRun) (err error) {
		if r.head, err = r.next(); errors.Is(err, io.EOF) {
			return nil
		}
		at, _ := slices.BinarySearchFunc(waiting, r, func(a, b sortedRun) int { return b.head.compare(a.head) })
		waiting = slices.Insert(waiting, at, r)
		return err
	}
	for _, r := range s.runs() {
		if err := advance(r); err != nil {
			return err
		}
	}
	for len(waiting) > 0 {
		r := waiting[len(waiting)-1]
		waiting = waiting[:len(waiting)-1]
		if _, err := out.Write(r.head.Text); err != nil {
			return err
		}
		if err := advance(r); err != nil {
			return err
		}
	}
	return nil
}

func (s *sorter) discard() {
	if s.file != nil {
		_ = s.file.Close() // the data is no longer needed
		_ = os.Remove(s.file.Name())
	}
	*s = sorter{}
}

// A Sorted is a [Writer] that orders its rows by time, whatever order they come in. It writes
// nothing before Close.
type Sorted[T any] struct {
	rows    *Writer[T] // writes to the buffer below
	encoded bytes.Buffer
	out     io.Writer
	timeOf  func(T) time.Time
	sorter  sorter
	heading []byte
}

func newSorted[T any](w io.Writer, heading []string, at func(T) time.Time, row func(T) []string) *Sorted[T] {
	s := &Sorted[T]{out: w, timeOf: at}
	s.rows = New(&s.encoded, heading, row)
	_ = s.rows.Close() // only flushes the heading to a buffer, which cannot fail
	s.heading = bytes.Clone(s.encoded.Bytes())
	return s
}

// Write adds a row.
func (s *Sorted[T]) Write(value T) error {
	s.encoded.Reset()
	if err := cmp.Or(s.rows.Write(value), s.rows.Close()); err != nil {
		return err
	}
	if err := s.sorter.add(s.timeOf(value), s.encoded.Bytes()); err != nil {
		s.Discard()
		return err
	}
	return nil
}

// Close writes the heading and the rows. It does not close the [io.Writer].
func (s *Sorted[T]) Close() error {
	defer s.Discard()
	out := bufio.NewWriter(s.out)
	_, _ = out.Write(s.heading) // Flush returns the error
	if err := s.sorter.writeTo(out); err != nil {
		return err
	}
	return out.Flush()
}

// Discard frees the rows of a list that will not be written. After Close, it does nothing.
func (s *Sorted[T]) Discard() { s.sorter.discard() }
