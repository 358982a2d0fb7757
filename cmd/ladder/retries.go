package main

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/sheet"
	"github.com/rabbitladder/ladder/ops"
)

type retriesCommands struct {
	List  retriesListCommand  `cmd:"" help:"List the messages that wait for a retry, why, and until when."`
	Count retriesCountCommand `cmd:"" help:"Count failed attempts by queue and cause."`
	Holds retriesHoldsCommand `cmd:"" help:"List the queues and customer keys that consumers hold back, why, and until when."`
}

const needsJournalHelp = `It needs the journal: set Journal: true in the ladder.Config of the consumers. Their notes arrive within five seconds, and the
journal keeps them for seven days by default. Times are in this machine's zone.`

const stopRetriesHelp = `In an incident, "ladder delayed stop --queue QUEUE" stops waiting retries, and "ladder stopped replay --queue QUEUE --now"
then hurries them.`

func (retriesCommands) Help() string { return needsJournalHelp + "\n\n" + stopRetriesHelp }

type optionalQueueArgument struct {
	Queue *string `arg:"" optional:"" help:"The consumer's queue, such as mailer. Default: all queues."`
}

// queueColumn returns the column "queue", which a terminal omits if the user has named the queue.
func (a optionalQueueArgument) queueColumn() column {
	return column{title: "queue", minWidth: 14, isPipedOnly: a.Queue != nil}
}

type retriesListCommand struct {
	optionalQueueArgument
	noteFilterFlags
	rowsFlag
}

func (retriesListCommand) Help() string {
	return `Lists the last attempt of each message that waits, with the next retry first. The filters apply to the note of that attempt.
A retry is overdue if it was due over a minute ago and has no note yet. If its note was lost, or a consumer without the journal has
handled it, the row stays until its last note expires, and --since hides it.

` + stopRetriesHelp + `

` + needsJournalHelp + `

Examples:
  ladder retries list
  ladder retries list webhooks --search shop.example -o csv > retries.csv`
}

func (c *retriesListCommand) Run(ctx context.Context, flags *ladderFlags, parsed *kong.Context, stdio streams) error {
	request := journalRequest{rowsFlag: c.rowsFlag, filters: filterFlags(c.noteFilterFlags), queue: c.Queue}
	r, err := request.read(ctx, flags, parsed)
	if err != nil {
		return err
	}
	var total, overdue int
	rows, err := listFormat[ops.Note]{
		newCSVWriter: sheet.Retries,
		emptyText:    request.emptyText("No message waits for a retry.", "No waiting retry matches."),
		columns: []column{
			messageColumn,
			c.queueColumn(),
			nameColumn("destination", 2),
			countColumn("attempt", 1),
			{title: "next due"},
			{isPipedOnly: true},
			errorColumn,
			timerKeyColumn,
		},
		row: func(n ops.Note) []any {
			when := commandline.FromNow(n.Next.Sub(r.At))
			due := cell{text: formatLocalTime(n.Next), short: when}
			if n.Overdue {
				due.short = strings.TrimSuffix(when, " ago") + " overdue"
				due.style = bad
				when += ", overdue"
			}
			reason := withKey(n.Key, n.HasKey, reasonCell(n.Reason))
			return []any{n.MessageID, n.Queue, n.Destination, n.Attempt, due, when, reason, quoteIfSet(n.TimerKey)}
		},
	}.print(stdio.out, flags, func(yield func(ops.Note) bool) {
		for n := range r.Retries(r.query) {
			if n.Overdue {
				overdue++
			}
			total++
			if total <= r.limit && !yield(n) {
				return
			}
		}
	})
	if err != nil {
		return err
	}
	if !flags.wantsJSON() && !flags.wantsCSV() {
		if isTerminal(stdio.out) && total > 1 {
			err = printRetryReasons(stdio.out, r)
		}
		printRetriesTotal(stdio.out, r, total, overdue)
	}
	reportOmittedRows(stdio.err, total-rows, "more message")
	r.reportGaps(stdio.err, overdue)
	return err
}

// printRetriesTotal prints the total below the list. It also names the queues whose consumers have
// suspended work ("hold back") because a dependency is unavailable.
func printRetriesTotal(out io.Writer, r journalView, total, overdue int) {
	switch {
	case overdue > 0:
		fmt.Fprintf(out, "\nTotal: %s waiting for a retry, %d overdue.\n", pluralize(total, "message"), overdue)
	case total > 0:
		fmt.Fprintf(out, "\nTotal: %s waiting for a retry.\n", pluralize(total, "message"))
	}
	for _, h := range r.Holds(ops.Query{Queue: r.query.Queue}) {
		line := fmt.Sprintf("%s has been holding back since %s (%s): ", h.Queue, formatLocalTime(h.Since), commandline.FromNow(h.Since.Sub(r.At)))
		printWrapped(out, "", "  ", cell{text: line, style: warn}, describeErrors(h))
	}
	if keys, _ := r.HeldKeys(ops.Query{Queue: r.query.Queue}); len(keys) > 0 {
		printProse(out, `Messages that wait for a held key are not listed. "ladder retries holds" lists these keys.`)
	}
}

type retriesCountCommand struct {
	optionalQueueArgument
	Per *duration `help:"Count for each period of this length, such as 10m, 1h or 1d. Default: one total for each queue and cause." placeholder:"DURATION"`
	noteFilterFlags
	rowsFlag
}

func (retriesCountCommand) Help() string {
	return `Errors that differ only in details, such as numbers, count as one cause, in which "…" stands for what differs. The columns show
what happened after the attempt: the message was retried, was postponed without counting the attempt, or went to the failed
queue. With --per, the command lists the latest periods if there are more rows than --most.

` + needsJournalHelp + `

Examples:
  ladder retries count
  ladder retries count webhooks --per 1h --since 1d`
}

func (c *retriesCountCommand) Run(ctx context.Context, flags *ladderFlags, parsed *kong.Context, stdio streams) error {
	period := time.Duration(optional.OrZero(c.Per))
	if c.Per != nil && period < time.Minute {
		return fmt.Errorf("%w: --per %s: must be at least 1m", errUsage, c.Per)
	}
	request := journalRequest{rowsFlag: c.rowsFlag, filters: filterFlags(c.noteFilterFlags), queue: c.Queue}
	r, err := request.read(ctx, flags, parsed)
	if err != nil {
		return err
	}
	firstColumn := 0
	if c.Per == nil {
		firstColumn = 1 // omit the column "from"
	}
	all := r.Failures(r.query, period, time.Local)
	rows, err := listFormat[ops.Failures]{
		newCSVWriter: sheet.Failures,
		emptyText:    request.emptyText("The journal has no failed attempts.", "No failed attempt matches."),
		columns: []column{
			{title: "from"},
			c.queueColumn(),
			countColumn("attempts", 0),
			countColumn("retried", 3),
			countColumn("postponed", 4),
			countColumn("failed", 1),
			{title: "last", minor: 2},
			{title: "cause", minWidth: 32, isWhole: true}, // any word can be the customer who fails
		}[firstColumn:],
		row: func(f ops.Failures) []any {
			cells := []any{timeCell(f.From), f.Queue, f.Attempts(), f.Retried, f.Postponed, f.Failed, timeCell(f.Last), reasonCell(f.Reason)}
			return cells[firstColumn:]
		},
	}.print(stdio.out, flags, slices.Values(latestPeriods(all, r.limit)))
	if err != nil {
		return err
	}
	reportOmittedRows(stdio.err, len(all)-rows, "more row")
	r.reportGaps(stdio.err, r.countOverdue())
	return nil
}

// latestPeriods shortens the list to at most limit rows by dropping whole periods, the oldest
// first. If the last period alone has too many rows, the result is that period's first rows, which
// have the most attempts.
func latestPeriods(all []ops.Failures, limit int) []ops.Failures {
	start := 0
	for i := 1; i < len(all) && len(all)-start > limit; i++ {
		if !all[i].From.Equal(all[i-1].From) {
			start = i
		}
	}
	return all[start:][:min(len(all)-start, limit)]
}

type retriesHoldsCommand struct {
	optionalQueueArgument
	Keys   bool     `help:"List only held customer keys. Without this flag, JSON and CSV have only whole queues."`
	ForKey []string `sep:"none" help:"Only the hold of exactly this customer key. Implies --keys." placeholder:"KEY"`
	Search []string `sep:"none" help:"Only holds with this text in their queue, customer key, reason or last error. Letter case does not matter." placeholder:"TEXT"`
	Except []string `sep:"none" help:"Only holds without this text. Can be repeated." placeholder:"TEXT"`
	Since  []string `sep:"none" help:"Only holds that began at this time or later: \"2026-12-24 09:00\" or 09:00 (today) in this machine's zone, now, or 2h for two hours ago." placeholder:"TIME"`
	Until  []string `sep:"none" help:"Only holds that began before this time. A date alone includes that day." placeholder:"TIME"`
	rowsFlag
}

func (retriesHoldsCommand) Help() string {
	return `A consumer holds back its queue after its handler has returned ladder.Unavailable. With ConsumerConfig.Key, it holds back only
the message's customer key. A probe is the next message that it tries. If its program is killed, the hold stays in this list for up to three
more minutes.

Two other kinds of keys are named below the list, on standard error, with their waiting messages. A busy key waits for a handler.
A key at its limit waits for ConsumerConfig.KeyLimit, so more handlers don't help it. For scripts, "ladder status -o json" has both.

` + needsJournalHelp
}

func (c *retriesHoldsCommand) Run(ctx context.Context, flags *ladderFlags, parsed *kong.Context, stdio streams) error {
	c.Keys = c.Keys || len(c.ForKey) > 0
	filters := filterFlags{
		ForKey: c.ForKey,
		Search: c.Search,
		Except: c.Except,
		Since:  c.Since,
		Until:  c.Until,
	}
	request := journalRequest{rowsFlag: c.rowsFlag, filters: filters, queue: c.Queue, readFromStart: true}
	r, err := request.read(ctx, flags, parsed)
	if err != nil {
		return err
	}
	queues := r.Holds(r.query)
	keys, unrecorded := r.HeldKeys(r.query)
	columns := []column{
		nameColumn("queue", 0),
		{title: "since"},
		{isPipedOnly: true},
		countColumn("consumers", 1),
		{title: "next probe"},
		errorColumn,
	}
	// Scripts take each row of JSON or CSV for a whole queue, so they get held-back customer keys
	// only if they ask.
	listKeys := c.Keys
	listQueues := !c.Keys
	if !c.Keys && len(keys) > 0 && !flags.isForProgram() {
		listKeys = true
		listQueues = len(queues) > 0
	}
	if listQueues {
		rows, err := listFormat[ops.Hold]{
			newCSVWriter: sheet.Holds,
			emptyText:    request.emptyText("No queue holds back, and no key is held.", "No held queue or key matches."),
			columns:      columns,
			row:          func(h ops.Hold) []any { return holdRow(h, r.At) },
		}.print(stdio.out, flags, slices.Values(queues[:min(len(queues), r.limit)]))
		if err != nil {
			return err
		}
		reportOmittedRows(stdio.err, len(queues)-rows, "more queue")
		if listKeys {
			fmt.Fprintln(stdio.out)
		}
	}
	if listKeys {
		rows, err := listFormat[ops.HeldKey]{
			newCSVWriter: sheet.HeldKeys,
			emptyText:    request.emptyText("No key is held.", "No held key matches."),
			columns:      append([]column{{title: "held key", minWidth: 24}}, columns...),
			row: func(k ops.HeldKey) []any {
				key := cell{text: excerpt(strconv.Quote(k.Key)), short: k.Key}
				return append([]any{key}, holdRow(k.Hold, r.At)...)
			},
		}.print(stdio.out, flags, slices.Values(keys[:min(len(keys), r.limit)]))
		if err != nil {
			return err
		}
		reportOmittedRows(stdio.err, len(keys)-rows, "more key")
	} else if len(keys) > 0 {
		printProse(stdio.err, fmt.Sprintf("%s not listed: pass --keys.", pluralize(len(keys), "held key")))
	}
	for _, queue := range slices.Sorted(maps.Keys(unrecorded)) {
		printProse(stdio.err, fmt.Sprintf("A consumer of %q holds back %s than it records in the journal. Its log names all of them.", queue, pluralize(unrecorded[queue], "more key")))
	}
	for _, sentence := range overview.DescribeWaitingKeys(r.Journal, r.query, r.limit) {
		printProse(stdio.err, sentence)
	}
	r.reportGaps(stdio.err, 0)
	return nil
}

// describeProbe says when the consumers next try a message.
func describeProbe(h ops.Hold, now time.Time) cell {
	switch {
	case h.NextProbe.IsZero():
		return cell{text: "unknown"}
	case h.NextProbe.After(now):
		return cell{text: commandline.FromNow(h.NextProbe.Sub(now))}
	}
	return cell{text: "with the next message", short: "next message"}
}

func holdRow(h ops.Hold, now time.Time) []any {
	ago := commandline.FromNow(h.Since.Sub(now))
	since := cell{text: formatLocalTime(h.Since), short: ago}
	return []any{h.Queue, since, ago, h.Consumers, describeProbe(h, now), describeErrors(h)}
}

// describeErrors returns the error that began a hold, and the last error if it is different.
func describeErrors(h ops.Hold) cell {
	if h.LastError == "" || h.LastError == h.Reason {
		return reasonCell(h.Reason)
	}
	const label = "; last error: "
	return cell{text: excerpt(h.Reason) + label + excerpt(h.LastError), short: collapseSpace(h.Reason + label + h.LastError)}
}
