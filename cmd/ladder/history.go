package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/sheet"
	"github.com/rabbitladder/ladder/ops"
)

type historyCommand struct {
	IDs   []string `arg:"" optional:"" name:"message-id" help:"The identifiers of the messages. Default: all messages."`
	Queue *string  `help:"Only notes about this queue." placeholder:"QUEUE"`
	noteFilterFlags
	rowsFlag
}

func (historyCommand) Help() string {
	return `Lists failed and late attempts, the success after a retry, and what operators have done to a message, the oldest first.
The journal has no note about a message that still waits for its first attempt, or that succeeds on time at that attempt.
Nor does it note that a message is parked. "ladder find" also searches the parked messages.
If there are more notes than --most, the command lists the latest.

` + needsJournalHelp + `

Examples:
  ladder history order-17
  ladder history --search appointment:4711
  ladder history --queue webhooks --since 1h --search "503"`
}

const noHistoryHint = `An identifier must be whole. For a part of one, a timer key or a customer use --search, and for a queue use --queue.
A message has no notes if it still waits for its first attempt, or if that succeeded on time: ordinary successes are not noted.
A message that was parked, because its destination was not bound, has no note about that.
A message that waits for a held key may have none either: "ladder retries holds" lists these keys.
The journal keeps notes for seven days by default, and for less if it is full. Consumers without Journal: true write none.`

func (c *historyCommand) Run(ctx context.Context, flags *ladderFlags, parsed *kong.Context, stdio streams) error {
	for _, id := range c.IDs {
		if strings.TrimSpace(id) == "" {
			return fmt.Errorf("%w: the identifier %q: must not be empty or only white space", errUsage, id)
		}
	}
	request := journalRequest{rowsFlag: c.rowsFlag, filters: filterFlags(c.noteFilterFlags), queue: c.Queue}
	request.filters.MessageID = slices.Concat(c.IDs, c.MessageID)
	l, err := flags.ladder()
	if err != nil {
		return err
	}
	r, err := request.read(ctx, flags, parsed)
	if errors.Is(err, ops.ErrNoJournal) {
		return fmt.Errorf("%w\n%s", err, suggestOtherPlaces(l, request.filters))
	}
	if err != nil {
		return err
	}
	notes, earlier := lastN(r.History(r.query), r.limit)
	message := messageColumn
	queue := column{title: "queue", minor: 2, minWidth: 14, isPipedOnly: c.Queue != nil}
	event := column{title: "what happened", shortTitle: "event", minWidth: 14, isPreview: true}
	reason := errorColumn
	program := programColumn
	if len(request.filters.MessageID) == 1 {
		message.isPipedOnly = true
		event.minWidth = 24
		event.isWhole = true
		reason = wholeErrorColumn
	} else {
		program.minor = 3
	}
	rows, err := listFormat[ops.Note]{
		newCSVWriter: sheet.History,
		emptyText:    request.emptyText("The journal has no notes about messages.", "No note matches."),
		columns:      []column{{title: "time"}, message, queue, countColumn("attempt", 1), event, reason, program, timerKeyColumn},
		row: func(n ops.Note) []any {
			attempt := ""
			if n.Attempt > 0 {
				attempt = strconv.Itoa(n.Attempt)
			}
			what := cell{text: describeEvent(n), style: eventStyles[n.Kind]}
			why := withKey(n.Key, n.HasKey, reasonCell(n.Reason))
			return []any{timeCell(n.Time), n.MessageID, n.Queue, attempt, what, why, n.Program, quoteIfSet(n.TimerKey)}
		},
	}.print(stdio.out, flags, notes)
	if err != nil {
		return err
	}
	if rows == 0 {
		printProse(stdio.err, noHistoryHint)
		printProse(stdio.err, suggestOtherPlaces(l, request.filters))
	}
	reportOmittedRows(stdio.err, earlier, "earlier note")
	r.reportGaps(stdio.err, r.countOverdue())
	return nil
}

// suggestOtherPlaces says where to look for a message that the journal does not know.
func suggestOtherPlaces(l *ladder.Ladder, filters filterFlags) string {
	text := "To search for a message, run " + filters.suggestFind() + ". To see the parked messages, run `ladder parking list`."
	return commandline.Complete(text, l)
}

var eventStyles = map[ops.NoteKind]style{ops.NoteFailed: bad, ops.NoteDropped: bad, ops.NoteSucceeded: good}

// describeEvent returns the "what happened" cell for a journal record, such as "late by 3m".
func describeEvent(n ops.Note) string {
	switch {
	case n.Kind == ops.NoteLate && !n.Due.IsZero():
		return "late by " + formatElapsed(n.Due, n.Time)
	case n.Kind == ops.NoteDeferred:
		return "deferred, its customer key was held, busy or at its limit"
	case !n.Next.IsZero() && n.By == "":
		return fmt.Sprintf("%s, next after %s", n.Kind, formatElapsed(n.Time, n.Next))
	case n.Kind == ops.NoteCorrected && n.By != "":
		return "corrected and replayed by " + n.By
	case n.By != "":
		return fmt.Sprintf("%s by %s", n.Kind, n.By)
	}
	return string(n.Kind)
}

// formatElapsed formats the time between two instants, in whole seconds if it exceeds a second.
func formatElapsed(from, to time.Time) string {
	d := max(to.Sub(from), 0) // the journal's times are not validated, and can be out of order
	if d > time.Second {
		d = d.Round(time.Second)
	}
	return formatDuration(d)
}
