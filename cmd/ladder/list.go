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

// limitOf returns the most rows of a list. CSV has no limit unless the command line sets one.
func limitOf(most int, flags *ladderFlags, parsed *kong.Context) (int, error) {
	if most < 1 {
		return 0, fmt.Errorf("%w: --most %d: must be at least 1", errUsage, most)
	}
	if flags.csv() && !slices.ContainsFunc(parsed.Path, func(p *kong.Path) bool { return p.Flag != nil && p.Flag.Name == "most" }) {
		return math.MaxInt, nil
	}
	return most, nil
}

// A queueList lists the messages of a queue that match.
type queueList[T any] struct {
	listFlags
	scan    func(*ops.Operator, func(T) (more bool)) (ops.Scan, error)
	matches func(filter, T) bool
	print   func(io.Writer, iter.Seq[T]) error
}

func (l queueList[T]) run(flags *ladderFlags, parsed *kong.Context, with streams) error {
	most, err := limitOf(l.Most, flags, parsed)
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
	if !l.isSet() && most < math.MaxInt {
		o = o.First(most) // or it would take more messages than it lists
	}
	var seen ops.Scan
	listed := 0
	err = printList(with.out, l.print, func(yield func(T) bool) (err error) {
		seen, err = l.scan(o, func(message T) bool {
			if !l.matches(filter, message) {
				return true
			}
			listed++
			return yield(message) && listed < most
		})
		return err
	})
	if err != nil {
		return err
	}
	reportUnseen(with.err, seen, l.isSet(), listed)
	if err := filter.unsearched.err(); err != nil {
		fmt.Fprintln(with.err, err)
	}
	if flags.csv() && (seen.Shared || filter.unsearched.messages > 0) { // it must not pass for complete
		return errors.Join(errFindings, errReported)
	}
	return nil
}

// reportUnseen says why a list may be incomplete, or else how many messages a search has found.
func reportUnseen(out io.Writer, seen ops.Scan, searched bool, listed int) {
	switch {
	case seen.Shared:
		fmt.Fprintln(out, "Another reader held messages of the queue, so there may be more: try again when it has finished.")
	case seen.Unread > 0 && searched:
		fmt.Fprintf(out, "%s not searched, so there may be more matches: raise --most.\n", countOf(seen.Unread, "more message"))
	case seen.Unread > 0:
		fmt.Fprintf(out, "%s not listed: raise --most.\n", countOf(seen.Unread, "more message"))
	case searched && listed > 0:
		fmt.Fprintf(out, "Found %d of %s.\n", listed, countOf(seen.Read, "message"))
	}
}

// listBuffer is how much output waits for the end of its list. A pager can block the output for
// hours, and messages are hidden from others until the list ends.
const listBuffer = 8 << 20

// printList prints the values that read yields. After an error, it drops the buffered output.
func printList[T any](out io.Writer, write func(io.Writer, iter.Seq[T]) error, read func(yield func(T) bool) error) error {
	buffer := bufio.NewWriterSize(raw(out), listBuffer)
	var readErr error
	writeErr := write(shield{untilError{buffer, &readErr}}, func(yield func(T) bool) {
		// A closed pipe would end the process before it has put the messages back in order.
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
		return errors.Join(err, errReported) // as after `| head`
	}
	return err
}

// An untilError writes nothing once there is an error, so that a sorted part of a list cannot pass
// for the whole. It also hides a bufio.Writer, which package csv would adopt and flush.
type untilError struct {
	out io.Writer
	err *error
}

func (u untilError) Write(b []byte) (int, error) {
	if *u.err != nil {
		return 0, *u.err
	}
	return u.out.Write(b)
}

// writeJSONList is writeJSON for a list. It converts one value at a time, to save memory.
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

// writeTable writes a list as a table, or the line none if it is empty.
func writeTable[T any](t table, list iter.Seq[T], none string, heading []any, row func(T) []any) error {
	const aligned = 10_000 // rows at a time, because a table keeps them in memory
	rows := 0
	for value := range list {
		if rows == 0 {
			t.row(heading...)
		}
		t.row(row(value)...)
		rows++
		if rows%aligned == 0 {
			if err := t.Flush(); err != nil {
				return err
			}
		}
	}
	if rows == 0 {
		t.row(none)
	}
	return t.Flush()
}
