package main

import (
	"context"
	"fmt"
	"io"
	"iter"
	"math"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/ops"
)

// This file has the code shared by the commands that read the journal. The journal is a RabbitMQ
// stream whose records, called notes, describe attempts to handle messages and operators' actions.

// noteFilterFlags has the fields of [filterFlags], with help texts about journal notes.
type noteFilterFlags struct {
	MessageID []string `sep:"none" help:"Only messages with this identifier. Can be repeated." placeholder:"ID"`
	ForKey    []string `sep:"none" help:"Only messages with exactly this customer key, which is the result of ConsumerConfig.Key." placeholder:"KEY"`
	Search    []string `sep:"none" help:"Only notes with this text in their reason, identifier, timer key, customer key, queue, destination or operator. Notes have no bodies or headers. Letter case does not matter." placeholder:"TEXT"`
	Except    []string `sep:"none" help:"Only notes without this text. Can be repeated." placeholder:"TEXT"`
	Since     []string `sep:"none" help:"Only what was noted at this time or later: \"2026-12-24 09:00\" or 09:00 (today) in this machine's zone, now, or 2h for two hours ago. It also makes the command faster." placeholder:"TIME"`
	Until     []string `sep:"none" help:"Only what was noted before this time. A date alone includes that day." placeholder:"TIME"`
}

type rowsFlag struct {
	Most int `aliases:"limit" help:"The most rows to list. With -o json or -o csv, the default is all." default:"100"`
}

// A journalRequest holds the arguments and flags that select notes from the journal.
type journalRequest struct {
	rowsFlag
	filters       filterFlags
	queue         *string // nil selects all queues
	readFromStart bool    // read the whole stream, even with --since
}

// A journalView holds the notes that were read, with the command's query and row limit.
type journalView struct {
	*ops.Journal
	query ops.Query
	limit int

	missingQueue string // a sentence, if the query's queue has no notes and does not exist
}

func (r journalRequest) read(ctx context.Context, flags *ladderFlags, parsed *kong.Context) (journalView, error) {
	limit, err := rowLimit(r.Most, flags, parsed)
	if err != nil {
		return journalView{}, err
	}
	if r.queue != nil && strings.TrimSpace(*r.queue) == "" {
		return journalView{}, fmt.Errorf("%w: the queue %q: must not be empty or only white space", errUsage, *r.queue)
	}
	filter, err := r.filters.filter()
	if err != nil {
		return journalView{}, err
	}
	o, _, err := flags.operator()
	if err != nil {
		return journalView{}, err
	}
	defer o.Close()
	// If --since is in the future, start reading at the current time instead. We then still find
	// the consumers that an outage has suspended, because they write a note every minute.
	since := slices.MinFunc([]time.Time{filter.since(), time.Now()}, time.Time.Compare)
	if r.readFromStart {
		since = time.Time{}
	}
	collectGarbageOften()
	j, err := o.JournalReader(since).Read(ctx)
	query := ops.Query{
		Queue:      optional.OrZero(r.queue),
		MessageIDs: r.filters.MessageID,
		Filters:    filter.conditions,
	}
	view := journalView{Journal: j, query: query, limit: limit}
	if err == nil && r.queue != nil && len(overview.NotedQueues(j, ops.Query{Queue: *r.queue})) == 0 {
		if !since.IsZero() {
			j = nil // the queue can have earlier notes
		}
		view.missingQueue = flags.describeIfMissing(ctx, o, *r.queue, j)
	}
	return view, err
}

// collectGarbageOften prepares for reading the journal. With the default setting, garbage could
// double the memory that the notes need. Notes have few pointers, so collecting more often is cheap.
func collectGarbageOften() {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(25)
	}
}

// emptyText chooses the text for an empty list, depending on whether the request has a filter.
func (r journalRequest) emptyText(unfiltered, filtered string) string {
	if r.queue != nil || r.filters.isSet() {
		return filtered
	}
	return unfiltered
}

// countOverdue counts the matching retries that should have happened by now, but have no note.
func (r journalView) countOverdue() (count int) {
	for n := range r.Retries(r.query) {
		if n.Next.After(r.At) {
			break
		}
		if n.Overdue {
			count++
		}
	}
	return count
}

// reportGaps prints a warning for each sign that notes are missing from the output.
func (r journalView) reportGaps(out io.Writer, overdue int) {
	printNotice(out, r.missingQueue)
	if !r.From.IsZero() {
		printProse(out, fmt.Sprintf("This may be incomplete: the journal begins at %s, because it has deleted older notes.", r.From.Local().Format(time.DateTime)))
	}
	if r.Dropped > 0 {
		printProse(out, fmt.Sprintf("This may be incomplete: programs have dropped %s, because the journal did not take notes in time. Their logs say why.",
			pluralize(r.Dropped, "note")))
	}
	if r.Skipped > 0 {
		printProse(out, fmt.Sprintf("This may be incomplete: the command skipped %s that it does not understand. A later version may understand more.",
			pluralize(r.Skipped, "note")))
	}
	if overdue > 0 {
		printProse(out, fmt.Sprintf("This may be incomplete: the retry of %s is overdue, and the journal has no note of it. "+
			"Such a message waits in its queue or is stuck, or its note was lost.", pluralize(overdue, "message")))
	}
}

// reportOmittedRows says how many rows --most has left out, if any.
func reportOmittedRows(out io.Writer, rows int, what string) {
	if rows > 0 {
		fmt.Fprintf(out, "%s not listed: raise --most.\n", pluralize(rows, what))
	}
}

// lastN returns up to limit values from the end of the list, and how many values precede them. It
// iterates twice, to avoid buffering the values.
func lastN[T any](list iter.Seq[T], limit int) (_ iter.Seq[T], earlier int) {
	if limit == math.MaxInt {
		return list, 0
	}
	for range list {
		earlier++
	}
	earlier = max(earlier-limit, 0)
	return func(yield func(T) bool) {
		skip := earlier
		for value := range list {
			skip--
			if skip < 0 && !yield(value) {
				return
			}
		}
	}, earlier
}
