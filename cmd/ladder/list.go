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
	"os/signal"
	"slices"
	"syscall"

	"github.com/alecthomas/kong"

	"github.com/rabbitladder/ladder/ops"
)

// listFlags are the flags of commands that list failed or parked messages.
type listFlags struct {
	filterFlags
	Most int `help:"The most messages to list. With -o csv, the default is all." default:"20"`
}

// rowLimit validates the value of --most and returns the maximum number of rows. CSV has no limit
// unless the command line sets --most.
func rowLimit(limit int, flags *ladderFlags, parsed *kong.Context) (int, error) {
	if limit < 1 {
		return 0, fmt.Errorf("%w: --most %d: must be at least 1", errUsage, limit)
	}
	if flags.wantsCSV() && !slices.ContainsFunc(parsed.Path, func(p *kong.Path) bool { return p.Flag != nil && p.Flag.Name == "most" }) {
		return math.MaxInt, nil
	}
	return limit, nil
}

// A queueList scans a failed queue or the parking queue, and prints the messages that match the
// flags.
type queueList[T any] struct {
	listFlags
	scan    func(*ops.Operator, func(T) (more bool)) (ops.Scan, error)
	matches func(filter, T) bool
	print   func(io.Writer, iter.Seq[T]) error
}

func (l queueList[T]) run(flags *ladderFlags, parsed *kong.Context, stdio streams) error {
	limit, err := rowLimit(l.Most, flags, parsed)
	if err != nil {
		return err
	}
	filter, err := l.filter()
	if err != nil {
		return err
	}
	o, _, err := flags.operator()
	if err != nil {
		return err
	}
	defer o.Close()
	if !l.isSet() && limit < math.MaxInt {
		o = o.First(limit) // do not fetch more messages than will be listed
	}
	var seen ops.Scan
	listed := 0
	err = printList(stdio.out, l.print, func(yield func(T) bool) (err error) {
		seen, err = l.scan(o, func(message T) bool {
			if !l.matches(filter, message) {
				return true
			}
			listed++
			return yield(message) && listed < limit
		})
		return err
	})
	if err != nil {
		return err
	}
	reportScan(stdio.err, seen, l.isSet(), listed)
	if err := filter.unsearchable.err(); err != nil {
		fmt.Fprintln(stdio.err, err)
	}
	if flags.wantsCSV() && (seen.Shared || filter.unsearchable.count > 0) { // an incomplete export must not exit with 0
		return errors.Join(errFindings, errReported)
	}
	return nil
}

// reportScan says why a list may be incomplete, or else how many messages a search has found.
func reportScan(out io.Writer, seen ops.Scan, searched bool, listed int) {
	switch {
	case seen.Shared:
		fmt.Fprintln(out, "Another reader held messages of the queue, so there may be more: try again when it has finished.")
	case seen.Unread > 0 && searched:
		fmt.Fprintf(out, "%s not searched, so there may be more matches: raise --most.\n", pluralize(seen.Unread, "more message"))
	case seen.Unread > 0:
		fmt.Fprintf(out, "%s not listed: raise --most.\n", pluralize(seen.Unread, "more message"))
	case searched && listed > 0:
		fmt.Fprintf(out, "Found %d of %s.\n", listed, pluralize(seen.Read, "message"))
	}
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
	writeErr := write(escapingWriter{abortableWriter{buffer, &readErr}}, func(yield func(T) bool) {
		// Catch SIGPIPE. Otherwise a closed pipe would kill the process before it has requeued the
		// messages in their original order.
		broken := make(chan os.Signal, 1)
		signal.Notify(broken, syscall.SIGPIPE)
		defer signal.Stop(broken)
		readErr = read(yield)
	})
	err := cmp.Or(readErr, writeErr)
	if err == nil {
		err = buffer.Flush()
	}
	if readErr == nil && errors.Is(err, syscall.EPIPE) {
		return errors.Join(err, errReported) // a closed pipe, as with `| head`, needs no error message
	}
	return err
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

// writeTable writes list as a table. If list is empty, it writes emptyText instead.
func writeTable[T any](t table, list iter.Seq[T], emptyText string, heading []any, row func(T) []any) error {
	const rowsPerFlush = 10_000 // a table keeps its rows in memory until it is flushed
	rows := 0
	for value := range list {
		if rows == 0 {
			t.row(heading...)
		}
		t.row(row(value)...)
		rows++
		if rows%rowsPerFlush == 0 {
			if err := t.Flush(); err != nil {
				return err
			}
		}
	}
	if rows == 0 {
		t.row(emptyText)
	}
	return t.Flush()
}
