package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

const maxReasons = 10

var reasonColumn = column{title: "reason", minWidth: 48}

// printReasons prints a table of reasons. The hosts or other frequent values of a reason stand
// below it, and so do its customer keys.
func printReasons(out io.Writer, reasons []*overview.Reason, hasJournal, hasFailed bool) error {
	columns := []column{
		reasonColumn,
		{title: "queue", minWidth: 12},
		countColumn("retrying", 0),
		countColumn("failed", 0),
		countColumn("attempts", 2),
		{title: "since", minor: 1},
	}
	cells := func(r *overview.Reason) []any {
		return []any{
			reasonCell(r.Label),
			r.Queue,
			countIfKnown(r.Retrying, hasJournal),
			countIfKnown(r.Failed, hasFailed && !r.Ungrouped),
			countIfKnown(r.Attempts, hasJournal),
			timeIfKnown(r.Since),
		}
	}
	return printNotedRows(out, columns, reasons, cells, reasonNotes)
}

// reasonNotes returns the lines below a reason's row. The label is the one that the row shows.
func reasonNotes(r *overview.Reason, label string) []string {
	if r.Retrying+r.Failed == 0 {
		return []string{humanize.Count(r.Attempts, "failed attempt") + " in the last hour"}
	}
	return []string{describeValues(label, r.Values), describeKeys(r.Keys, r.MoreKeys)}
}

// printRetryReasons sums up the waiting retries that match a list's filters.
func printRetryReasons(out io.Writer, r journalView) error {
	summary := overview.SummarizeJournal(r.Journal, r.query, func(ops.Note) {})
	reasons := overview.Reasons(summary, r.At, nil, nil)
	reasons = slices.DeleteFunc(reasons, func(r *overview.Reason) bool { return r.Retrying == 0 })
	columns := []column{reasonColumn, nameColumn("queue", 0), countColumn("retrying", 0), {title: "since", minor: 1}}
	cells := func(r *overview.Reason) []any {
		return []any{reasonCell(r.Label), r.Queue, humanize.Number(r.Retrying), timeIfKnown(r.Since)}
	}
	return printLargest(out, columns, reasons, cells, reasonNotes)
}

// printLargest is like printNotedRows, but stops after maxReasons rows.
func printLargest[T any](out io.Writer, columns []column, list []T, cells func(T) []any, notes func(row T, label string) []string) error {
	err := printNotedRows(out, columns, list[:min(len(list), maxReasons)], cells, notes)
	if len(list) > maxReasons {
		fmt.Fprintf(out, "and %d more\n", len(list)-maxReasons)
	}
	return err
}

// printNotedRows prints an empty line and a table. Each row can have notes below it. The
// function notes gets the row's first cell as it is printed, because a terminal can shorten it.
func printNotedRows[T any](out io.Writer, columns []column, list []T, cells func(T) []any, notes func(row T, label string) []string) error {
	if len(list) == 0 {
		return nil
	}
	var text strings.Builder
	t := newTable(redirect(out, &text), "", columns...)
	for _, row := range list {
		t.row(cells(row)...)
	}
	err := t.Flush()
	fmt.Fprintln(out)
	for i, line := range slices.Collect(strings.Lines(text.String())) {
		fmt.Fprint(unescaped(out), line)
		if i == 0 {
			continue // the heading has no notes
		}
		label, _, _ := strings.Cut(line, strings.Repeat(" ", columnGap))
		for _, note := range notes(list[i-1], label) {
			if note = escapeControls(note, ""); note != "" {
				printWrapped(out, "  ", "  ", cell{text: note, short: truncate(note, 2*t.screen.width)})
			}
		}
	}
	return err
}

func describeValues(label string, values []overview.Value) string {
	var texts []string
	for _, v := range overview.ValuesNotIn(label, values) {
		text := v.Text + " (" + humanize.Number(v.Messages) + ")"
		if !v.Since.IsZero() {
			text += " since " + formatShortTime(v.Since)
		}
		texts = append(texts, text)
	}
	return strings.Join(texts, ", ")
}

func describeKeys(keys []overview.Value, more int) string {
	if len(keys) == 0 {
		return ""
	}
	var named []string
	for _, k := range keys {
		named = append(named, overview.QuoteKey(k.Text)+" ("+humanize.Number(k.Messages)+")")
	}
	total := len(keys) + more
	return humanize.Count(total, "key") + ": " + overview.ListKeys(named, total)
}

func timeIfKnown(t time.Time) cell {
	if t.IsZero() {
		return cell{text: "?"}
	}
	return timeCell(t)
}

func countIfKnown(n int, isKnown bool) string {
	if !isKnown {
		return "?"
	}
	return humanize.Number(n)
}
