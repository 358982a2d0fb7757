package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

// A listSummary prints the groups of all messages of a queue, below a list on a terminal.
type listSummary struct {
	flags    *ladderFlags
	stdio    streams
	operator *ops.Operator
	seen     ops.Scan          // by the list
	listed   overview.GroupSet // the groups of the listed messages
}

// printFailed takes the name of a consumer's queue or of its failed queue.
func (s listSummary) printFailed(ctx context.Context, queue string) error {
	return printGroups(s.stdio.out, "reason", s.groups(ctx, queue), func(g overview.Group, label string) []string {
		return []string{describeValues(label, g.Values), describeKeys(g.Keys, g.MoreKeys)}
	})
}

func (s listSummary) printParked(ctx context.Context) error {
	groups := s.groups(ctx, s.operator.Ladder().ParkingQueue())
	if len(groups) == 0 {
		return nil
	}
	limited, cancel := context.WithTimeout(ctx, s.flags.shortTimeout())
	defer cancel()
	report, err := inside.Of(s.operator).Destinations(limited, s.operator)
	if err != nil {
		s.reportOmission("The summary can't say whether queues are bound to its destinations", err)
	}
	return printGroups(s.stdio.out, "destination", groups, func(g overview.Group, _ string) []string {
		return []string{overview.BindingHint(g.Label, report)}
	})
}

// groups returns the groups of the whole queue, or says why there are none.
func (s listSummary) groups(ctx context.Context, queue string) []overview.Group {
	if s.seen.Unread == 0 {
		return s.listed.Sorted()
	}
	groups, err := s.readAgain(ctx, queue)
	if err != nil {
		s.reportOmission("The summary of all messages is left out", err)
	}
	return groups
}

var errTooLargeToGroup = errors.New("the queue is too large to group")

// readAgain groups a queue that has more messages than the list.
func (s listSummary) readAgain(ctx context.Context, queue string) ([]overview.Group, error) {
	l := s.operator.Ladder()
	isKnownClassic := queue == l.ParkingQueue() && l.Config().QueueType == ladder.Classic
	switch {
	case s.seen.Read+s.seen.Unread > overview.MaxGroupedMessages:
		return nil, errTooLargeToGroup
	case s.flags.ManagementURL == "" && !isKnownClassic:
		return nil, errors.New("reading them needs --management-url, which can rule out a delivery limit")
	}
	// End the scan with Until, so that it puts the messages back itself.
	end := time.Now().Add(s.flags.shortTimeout())
	isOver := func() bool { return time.Now().After(end) }
	o := inside.Of(s.operator).Cautious(s.operator)
	scan, err := overview.ScanGroups(ctx, o, queue, ops.Until(isOver))
	switch {
	case err != nil || len(scan.Groups) > 0:
		return scan.Groups, err
	case isOver():
		return nil, fmt.Errorf("they could not be read within %s. Raise --timeout to wait longer", s.flags.shortTimeout())
	case scan.TooLarge:
		return nil, errTooLargeToGroup
	}
	return nil, nil // the queue has been emptied since the list
}

// reportOmission prints a note, but does not fail the command, because the list itself has succeeded.
func (s listSummary) reportOmission(what string, why error) {
	printProse(s.stdio.err, what+": "+redactPasswords(commandline.WithoutPrefixes(why.Error()), false)+".")
}

func printGroups(out io.Writer, kind string, groups []overview.Group, notes func(g overview.Group, label string) []string) error {
	columns := []column{
		{title: "all messages by " + kind, minWidth: reasonColumn.minWidth},
		countColumn("messages", 0),
		{title: "first", minor: 1},
		{title: "last", minor: 2},
	}
	cells := func(g overview.Group) []any {
		return []any{reasonCell(g.Label), humanize.Number(g.Messages), timeIfKnown(g.First), timeIfKnown(g.Last)}
	}
	return printLargest(out, columns, groups, cells, notes)
}
