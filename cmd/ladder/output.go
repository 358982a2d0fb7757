package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"math"
	"os"
	"syscall"
	"time"

	"github.com/rabbitladder/ladder/internal/text/sheet"
)

func writeJSON(w io.Writer, value any) error {
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	return e.Encode(value)
}

// listBufferSize is how many bytes of output are buffered while a queue is scanned. Without the
// buffer, a pager could block the scan for hours. All that time, the scanned messages would stay
// unacknowledged, and so hidden from other readers.
const listBufferSize = 8 << 20

// printList streams values from the read function to the write function, and buffers the output.
// After an error, it drops the buffered output.
func printList[T any](out io.Writer, write func(io.Writer, iter.Seq[T]) error, read func(yield func(T) bool) error) error {
	buffer := bufio.NewWriterSize(unescaped(out), listBufferSize)
	var readErr error
	writeErr := write(redirect(out, abortableWriter{buffer, &readErr}), func(yield func(T) bool) { readErr = read(yield) })
	err := cmp.Or(readErr, writeErr)
	if err == nil {
		err = buffer.Flush()
	}
	return err
}

// printSpooled is like printList, but prints nothing before reading has ended. A pager must never
// block a scan of the levels, because the messages that the scan has taken could not fall due.
func printSpooled[T any](out io.Writer, write func(io.Writer, iter.Seq[T]) error, read func(yield func(T) bool) error) error {
	var s spool
	defer s.close()
	if err := printList(redirect(out, &s), write, read); err != nil {
		return err
	}
	return s.copyTo(unescaped(out))
}

// A spool keeps the first listBufferSize bytes in memory, and the rest in a temporary file.
type spool struct {
	head []byte
	rest *os.File
}

func (s *spool) Write(b []byte) (n int, err error) {
	if s.rest == nil && len(s.head)+len(b) <= listBufferSize {
		s.head = append(s.head, b...)
		return len(b), nil
	}
	if s.rest == nil {
		if s.rest, err = os.CreateTemp("", "ladder-*"); err != nil {
			return 0, fmt.Errorf("a list of over %d MiB needs a temporary file: %w", listBufferSize>>20, err)
		}
		_ = os.Remove(s.rest.Name()) // no message stays on disk if the process is killed
	}
	return s.rest.Write(b)
}

func (s *spool) copyTo(out io.Writer) error {
	_, err := out.Write(s.head)
	if err == nil && s.rest != nil {
		_, err = io.Copy(out, io.NewSectionReader(s.rest, 0, math.MaxInt64))
	}
	return err
}

func (s *spool) close() {
	if s.rest != nil {
		_ = s.rest.Close()
		_ = os.Remove(s.rest.Name()) // Windows cannot remove an open file
	}
}

// isClosedOutput reports whether err comes from a closed pipe, as with `| head`, which needs no
// error message. The error of a closed socket has another type.
func isClosedOutput(err error) bool {
	failed, ok := errors.AsType[*os.PathError](err)
	return ok && errors.Is(failed, syscall.EPIPE)
}

// An abortableWriter fails all writes once *err is set, so that a partly read list is not printed
// as if it were complete. The wrapper also hides the underlying bufio.Writer, which encoding/csv
// would otherwise use directly and flush too early.
type abortableWriter struct {
	out io.Writer
	err *error
}

func (u abortableWriter) Write(b []byte) (int, error) {
	if *u.err != nil {
		return 0, *u.err
	}
	return u.out.Write(b)
}

// writeJSONList writes a list as a JSON array. It encodes one value at a time, to save memory.
func writeJSONList[T, Shown any](out io.Writer, list iter.Seq[T], show func(T) Shown) error {
	before, end := "[", "[]\n"
	for value := range list {
		text, err := json.MarshalIndent(show(value), "  ", "  ")
		if err != nil {
			return err
		}
		if _, err := fmt.Fprintf(out, "%s\n  %s", before, text); err != nil {
			return err
		}
		before, end = ",", "\n]\n"
	}
	_, err := io.WriteString(out, end)
	return err
}

// A listFormat describes how to print a list as CSV and as a table.
type listFormat[T any] struct {
	newCSVWriter func(io.Writer, *time.Location) *sheet.Writer[T]
	emptyText    string
	columns      []column
	row          func(T) []any
}

// print prints a list in the output format, and returns its number of rows.
func (f listFormat[T]) print(out io.Writer, flags *ladderFlags, list iter.Seq[T]) (rows int, err error) {
	write := func(out io.Writer, list iter.Seq[T]) error {
		switch {
		case flags.wantsJSON():
			return writeJSONList(out, list, func(value T) T { return value })
		case flags.wantsCSV():
			return sheet.WriteAll(f.newCSVWriter(unescaped(out), time.Local), list)
		}
		return writeTable(out, list, f.emptyText, f.columns, f.row)
	}
	err = printList(out, write, func(yield func(T) bool) error {
		for value := range list {
			rows++
			if !yield(value) {
				break
			}
		}
		return nil
	})
	return rows, err
}
