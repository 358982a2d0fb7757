package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"iter"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/alecthomas/kong"
	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	tables "github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/text/jsontime"
	"github.com/rabbitladder/ladder/internal/text/sheet"
	"github.com/rabbitladder/ladder/ops"
)

type failedCommands struct {
	List   failedListCommand   `cmd:"" help:"List failed messages and why they failed. They stay in their queue."`
	Replay failedReplayCommand `cmd:"" help:"Send failed messages back to the queue that they failed in. All attempts start again."`
	Drop   failedDropCommand   `cmd:"" help:"Delete failed messages."`
}

// failedQueue is the argument of all commands for failed messages.
type failedQueue struct {
	Queue string `arg:"" help:"The consumer's queue, such as mailer, or its failed queue."`
}

type failedListCommand struct {
	failedQueue
	listFlags
}

// Help is what kong adds to the command's help.
func (failedListCommand) Help() string {
	return `Examples:
  ladder failed list mailer --search '"customer": 17'
  ladder failed list mailer --since 2026-12-01 --until 2026-12-24 -o csv > failed.csv`
}

// Run runs the command.
func (c *failedListCommand) Run(ctx context.Context, flags *ladderFlags, parsed *kong.Context, with streams) error {
	cut := false
	err := queueList[*ladder.Delivery]{
		listFlags: c.listFlags, matches: filter.failed,
		scan: func(o *ops.Operator, f func(*ladder.Delivery) bool) (ops.Scan, error) {
			return o.ScanFailed(ctx, c.Queue, f)
		},
		print: func(out io.Writer, list iter.Seq[*ladder.Delivery]) (err error) {
			cut, err = c.print(out, flags, list)
			return err
		},
	}.run(flags, parsed, with)
	if err == nil && cut {
		fmt.Fprintln(with.err, "Long reasons are cut: add -o json to see them whole.")
	}
	return err
}

// print prints a list, and reports whether it has cut a reason.
func (c *failedListCommand) print(out io.Writer, flags *ladderFlags, list iter.Seq[*ladder.Delivery]) (cut bool, err error) {
	none := "There are no failed messages."
	switch {
	case flags.json():
		return false, writeJSONList(out, list, newFailedInJSON)
	case flags.csv():
		return false, sheet.WriteAll(sheet.Failed(raw(out), time.Local), list)
	case c.isSet():
		none = "No failed message matches."
	}
	heading := []any{"message", "destination", "attempts", "failed in", "last", "bytes", "reason", "body"}
	err = writeTable(newTable(out, ""), list, none, heading, func(d *ladder.Delivery) []any {
		queue, last, reason := "?", "?", "?"
		if f := d.Failure; f != nil {
			queue, last, reason = f.Queue, f.Last.Format(time.DateTime), fmt.Sprintf("%.80q", f.Reason)
			if utf8.RuneCountInString(f.Reason) > 80 {
				reason, cut = reason+"...", true
			}
		}
		destination, origin := d.Destination, sheet.OriginOf(d)
		if origin.Exchange != "" {
			destination += " from " + origin.Exchange
		}
		if d.Failure == nil && len(origin.Deaths) > 0 {
			queue, reason = origin.Deaths[0].Queue, origin.Deaths[0].Reason
		}
		return []any{d.MessageId, destination, d.Attempt, queue, last, len(d.Body), reason, quoted(d.ContentType, d.ContentEncoding, d.Body)}
	})
	return cut, err
}

type failedInJSON struct {
	MessageID   string     `json:"message_id"`
	Destination string     `json:"destination"`
	Queue       string     `json:"queue"`
	Attempts    int        `json:"attempts"`
	Reason      string     `json:"reason"`
	First       time.Time  `json:"first_failure,omitzero"`
	Last        time.Time  `json:"last_failure,omitzero"`
	Headers     amqp.Table `json:"headers"`
	sheet.Origin
	bodyInJSON
}

func newFailedInJSON(d *ladder.Delivery) failedInJSON {
	s := failedInJSON{MessageID: d.MessageId, Destination: d.Destination, Attempts: d.Attempt, Headers: tables.ForJSON(d.Headers), bodyInJSON: newBodyInJSON(d.ContentType, d.ContentEncoding, d.Body)}
	s.Origin = sheet.OriginOf(d)
	if f := d.Failure; f != nil {
		s.Queue, s.Reason, s.First, s.Last = f.Queue, f.Reason, jsontime.OrZero(f.First), jsontime.OrZero(f.Last)
	}
	return s
}

// chosenFailed are the argument and the flags that choose failed messages.
type chosenFailed struct {
	failedQueue
	filterFlags
}

type failedReplayCommand struct {
	chosenFailed
	replayFlags
	To   *string `help:"Send them to this queue instead of the one that they failed in, for example after it was renamed." placeholder:"QUEUE"`
	Body *string `help:"Replace the body of the message of --message-id with this file of up to 16 MiB, or with the standard input for -. The command compresses the new body if the message's content encoding requires that. The old body is lost." placeholder:"FILE"`

	Incomplete bool `help:"Also replay messages with unreadable headers. Their handlers get them without those headers."`
}

// Help is what kong adds to the command's help.
func (failedReplayCommand) Help() string {
	return `If the queue has a length limit, the command fills the queue to half of that limit, and then sends only as fast as the consumers
take messages. If the queue has a message TTL, the command lets only a few messages wait in it, so that they do not expire.
The command needs --management-url to see a limit or a TTL that a policy sets.

Examples:
  ladder failed replay mailer --since 2h --except "no such mailbox" --dry-run
  ladder failed replay mailer --to mail --rate 50
  ladder failed replay mailer --message-id order-17 --body corrected.json`
}

// Run runs the command.
func (c *failedReplayCommand) Run(ctx context.Context, flags *ladderFlags, with streams) error {
	filter, err := c.filter()
	if err != nil {
		return err
	}
	if err := cmp.Or(c.check(), checkNotBlank("to", c.To)); err != nil {
		return err
	}
	if c.Body != nil {
		return c.correct(ctx, flags, with, filter)
	}
	o, _, err := flags.operator()
	if err != nil {
		return err
	}
	defer o.Close()
	o, verb := c.replaying(o, flags, with, filter)
	tooOld := false
	result, err := o.ReplayFailed(ctx, c.Queue, func(d *ladder.Delivery) bool {
		selected := filter.failed(d)
		tooOld = tooOld || selected && d.Failure != nil && strings.HasPrefix(d.Failure.Reason, ladder.ErrTooOld.Error())
		return selected
	})
	if tooOld {
		fmt.Fprintln(with.err, "This includes messages that were too old, whose age a replay starts again. --except 'message is too old' leaves them out.")
	}
	return finished(with, flags, verb, filter.explain(result), err)
}

// replaying is replayFlags.apply with --to, --incomplete and the intent.
func (c *failedReplayCommand) replaying(o *ops.Operator, flags *ladderFlags, with streams, by filter) (_ *ops.Operator, verb string) {
	var how []string
	if c.To != nil {
		o, how = o.To(*c.To), append(how, fmt.Sprintf("to queue %q", *c.To))
	}
	if c.Incomplete {
		o, how = o.Incomplete(), append(how, "also with unreadable headers")
	}
	return c.apply(o.With(flags.intent(by.inJournal("all messages", c.how(how...)...), c.Note)), with)
}

type failedDropCommand struct {
	chosenFailed
	dropFlags
}

// Run runs the command.
func (c *failedDropCommand) Run(ctx context.Context, flags *ladderFlags, with streams) error {
	filter, err := c.filter()
	if err != nil {
		return err
	}
	o, _, err := flags.operator(logTo(with.err))
	if err != nil {
		return err
	}
	defer o.Close()
	what := "Delete all failed messages of " + c.Queue + filter.String()
	o = o.With(flags.intent(filter.inJournal("all messages"), c.Note))
	return dropping(ctx, flags, with, c.dropFlags, what, "failed", filter, filter.failed, o,
		func(ctx context.Context, o *ops.Operator, reason string, choose func(*ladder.Delivery) bool) (ops.Result, error) {
			return o.DropFailed(ctx, c.Queue, reason, choose)
		})
}
