package main

import (
	"fmt"
	"io"
	"iter"
	"math"
	"slices"

	"github.com/alecthomas/kong"

	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/ops"
)

// listFlags are the flags of commands that list failed or parked messages.
type listFlags struct {
	messageFilterFlags
	mostFlag
}

type mostFlag struct {
	Most int `aliases:"limit" help:"The most messages to list. With -o json or -o csv, the default is all." default:"20"`
}

// rowLimit validates the value of --most and returns the maximum number of rows. JSON and CSV have
// no limit unless the command line sets --most.
func rowLimit(limit int, flags *ladderFlags, parsed *kong.Context) (int, error) {
	if limit < 1 {
		return 0, fmt.Errorf("%w: --most %d: must be at least 1", errUsage, limit)
	}
	if flags.isForProgram() && !setsMost(parsed) {
		return math.MaxInt, nil
	}
	return limit, nil
}

func setsMost(parsed *kong.Context) bool {
	return slices.ContainsFunc(parsed.Path, func(p *kong.Path) bool { return p.Flag != nil && p.Flag.Name == "most" })
}

// A queueList scans failed, parked or stopped messages, and prints those that match the flags.
type queueList[T any] struct {
	listFlags
	isFiltered bool
	scan       func(*ops.Operator, func(T) (more bool), ...ops.ScanOption) (ops.Scan, error)
	matches    func(filter, T) bool
	print      func(io.Writer, iter.Seq[T]) error
	// describe and summarize are nil if a terminal gets no groups below the list.
	describe  func(T) overview.Message
	summarize func(listSummary) error
}

func (l queueList[T]) run(flags *ladderFlags, parsed *kong.Context, stdio streams) error {
	filter, err := l.filter()
	if err != nil {
		return err
	}
	return l.runWith(filter, flags, parsed, stdio)
}

func (l queueList[T]) runWith(filter filter, flags *ladderFlags, parsed *kong.Context, stdio streams) error {
	limit, err := rowLimit(l.Most, flags, parsed)
	if err != nil {
		return err
	}
	o, _, err := flags.operator()
	if err != nil {
		return err
	}
	defer o.Close()
	var options []ops.ScanOption
	if !l.isFiltered && limit < math.MaxInt {
		options = append(options, ops.First(limit)) // do not fetch more messages than will be listed
	}
	var seen ops.Scan
	listed := 0
	isForPerson := isTerminal(stdio.out) && !flags.isForProgram()
	wantsSummary := isForPerson && !l.isFiltered && l.summarize != nil
	groups := overview.GroupSet{}
	err = printList(stdio.out, l.print, func(yield func(T) bool) (err error) {
		seen, err = l.scan(o, func(message T) bool {
			if !l.matches(filter, message) {
				return true
			}
			listed++
			if wantsSummary {
				groups.Add(l.describe(message))
			}
			return yield(message) && listed < limit
		}, options...)
		return err
	})
	if err != nil {
		return err
	}
	reportScan(stdio.err, seen, l.isFiltered, listed)
	if listed == 0 && filter.hasCustomerKey() {
		printProse(stdio.err, timerKeyHint)
	}
	reportSkipped(stdio.err, seen)
	if err := filter.unsearchable.err(); err != nil {
		printProse(stdio.err, err.Error())
	}
	if wantsSummary && !seen.Shared && listed > 0 {
		return l.summarize(listSummary{flags: flags, stdio: stdio, operator: o, seen: seen, listed: groups})
	}
	mayHaveMissedSome := (seen.Shared || seen.Delayed > 0) && listed < limit
	return flags.failIfIncomplete(mayHaveMissedSome || seen.Skipped > 0 || filter.unsearchable.count > 0)
}

func reportSkipped(out io.Writer, seen ops.Scan) {
	if seen.Skipped > 0 {
		printNotice(out, overview.DescribeSkipped(seen.Skipped))
	}
}

// reportScan says why a list may be incomplete, or else how many messages a search has found.
func reportScan(out io.Writer, seen ops.Scan, searched bool, listed int) {
	if seen.Delayed > 0 {
		printNotice(out, "not seen: "+overview.DescribeDelayed(seen.Delayed)+".")
	}
	switch {
	case seen.Shared:
		printNotice(out, messagesNotFound+": try again later.")
	case seen.Unread > 0 && searched:
		printProse(out, fmt.Sprintf("%s not searched, so there may be more matches: raise --most.", pluralize(seen.Unread, "more message")))
	case seen.Unread > 0:
		fmt.Fprintf(out, "%s not listed: raise --most.\n", pluralize(seen.Unread, "more message"))
	case searched && listed > 0:
		fmt.Fprintf(out, "Found %d of %s.\n", listed, pluralize(seen.Read, "message"))
	}
}
