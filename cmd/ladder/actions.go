package main

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/rabbitladder/ladder/internal/text/sheet"
	"github.com/rabbitladder/ladder/ops"
)

// actionFilterFlags has the fields of [filterFlags], with help texts about operators' actions.
type actionFilterFlags struct {
	MessageID []string `sep:"none" help:"Only actions whose filter names this identifier. \"ladder history\" also shows the others that took the message. Can be repeated." placeholder:"ID"`
	ForKey    []string `sep:"none" help:"Only actions whose filter names exactly this customer key." placeholder:"KEY"`
	Search    []string `sep:"none" help:"Only actions with this text in their name, operator, queue, filter, note, error or program. Letter case does not matter." placeholder:"TEXT"`
	Except    []string `sep:"none" help:"Only actions without this text. Can be repeated." placeholder:"TEXT"`
	Since     []string `sep:"none" help:"Only actions that began at this time or later: \"2026-12-24 09:00\" or 09:00 (today) in this machine's zone, now, or 2h for two hours ago. It also makes the command faster." placeholder:"TIME"`
	Until     []string `sep:"none" help:"Only actions that began before this time. A date alone includes that day." placeholder:"TIME"`
}

type actionsCommand struct {
	Queue *string `arg:"" optional:"" help:"Only actions on this queue or its failed queue. Default: all, including those on timers."`
	actionFilterFlags
	rowsFlag
}

func (actionsCommand) Help() string {
	return `Lists replays, corrections, drops, pauses, isolations, moves and changes to timers, the oldest first. If there are more than
--most, it lists the latest.
An unfinished action is still running, or its program was killed. Operators choose the names under which they appear,
and nothing verifies them.

` + needsJournalHelp + `

Examples:
  ladder actions mailer --since 1d
  ladder actions --search anna -o csv > actions.csv`
}

func (c *actionsCommand) Run(ctx context.Context, flags *ladderFlags, parsed *kong.Context, stdio streams) error {
	request := journalRequest{rowsFlag: c.rowsFlag, filters: filterFlags(c.actionFilterFlags), queue: c.Queue}
	r, err := request.read(ctx, flags, parsed)
	if err != nil {
		return err
	}
	actions, earlier := lastN(slices.Values(r.Actions(r.query)), r.limit)
	_, err = listFormat[ops.Action]{
		newCSVWriter: sheet.Actions,
		emptyText:    request.emptyText("The journal has no actions.", "No action matches."),
		columns: []column{
			{title: "time"},
			nameColumn("by", 0),
			{title: "action"},
			nameColumn("queue", 0),
			countColumn("count", 0),
			{title: "details", minWidth: 24},
		},
		row: actionRow,
	}.print(stdio.out, flags, actions)
	if err != nil {
		return err
	}
	reportOmittedRows(stdio.err, earlier, "earlier action")
	r.reportGaps(stdio.err, 0)
	return nil
}

// actionRow returns the table row for an action. The long texts share the last cell, so that they
// do not widen the other columns.
func actionRow(a ops.Action) []any {
	count := cell{text: strconv.Itoa(a.Count)}
	if a.Unfinished {
		count = cell{text: count.text + " or more, unfinished", short: count.text + "+ unfinished", style: warn}
	}
	parts := []struct{ label, text string }{
		{"", a.Filter},
		{"note: ", a.Note},
		{"ended early: ", a.Error},
	}
	var details []string
	for _, part := range parts {
		if part.text != "" {
			details = append(details, part.label+excerpt(part.text))
		}
	}
	text := strings.Join(details, "; ")
	detailsCell := cell{text: text, short: collapseSpace(text)}
	return []any{timeCell(a.Time), a.By, a.Kind, a.Queue, count, detailsCell}
}
