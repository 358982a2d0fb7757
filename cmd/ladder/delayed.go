package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"math"

	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

type delayedCommands struct {
	Scan delayedScanCommand `cmd:"" help:"Count or find waiting messages, by publishing all anew."`
	Stop delayedStopCommand `cmd:"" help:"Take waiting messages out of the ladder, and keep them."`
}

const scanRisks = `All waiting messages are published anew, each with the rest of its delay:
  - If the command is killed, or the broker fails or raises an alarm, up to 200
    of them can arrive twice. One Ctrl-C is safe: wait for the command to end.
  - If a publisher's clock was behind, its messages arrive that much early.
  - The broker needs disk space for further copies of them.`

const scanHelp = `This is a tool for incidents, and needs --management-url. It publishes all waiting messages anew, whatever the filter is. If it is
killed or the broker fails, up to 200 can arrive twice. One Ctrl-C is safe. Messages from a publisher whose clock was behind become early. The broker needs
disk space for the copies, and an alarm ends the command. Publishers and consumers can keep running.

Messages in holding queues are out of reach. If some could match, the command says how many and when the last is due, and exits with 1.`

// scanFlags are the flags of the commands that go through the levels.
type scanFlags struct {
	delayedSelection
	Rate *float64 `help:"The most messages to publish anew in a second. Default: no limit." placeholder:"N"`
	userIDFlag
	noteFlag
	Yes bool `help:"Skip the confirmation."`
}

// scan asks for confirmation, and calls run with an operator that has the flags applied.
func (c *scanFlags) scan(
	ctx context.Context, flags *ladderFlags, stdio streams, selection *delayedFilter, prompt confirmPrompt, run func(*ops.Operator, ops.ScanConfig) error,
) error {
	rate := replayFlags{Rate: c.Rate}
	if err := rate.check(); err != nil {
		return err
	}
	o, l, err := flags.operator()
	if err != nil {
		return err
	}
	defer o.Close()
	prompt.action += fmt.Sprintf(" of %s%s.\n  %s", l, selection, scanRisks)
	prompt.location = "The ladder is " + flags.brokerLocation() + "."
	prompt.skip = c.Yes || l.StoppedQueue() == "" || flags.ManagementURL == "" // run refuses these two cases
	prompt.summarize = func(ctx context.Context) (string, error) {
		report, err := o.Glance(ctx)
		if err != nil {
			return "", err
		}
		waiting := 0
		for _, level := range report.Levels {
			waiting += int(optional.OrZero(level.Ready))
		}
		return "The levels have " + humanize.Count(waiting, "message") + ".", nil
	}
	if err := prompt.ask(ctx, flags, stdio); err != nil {
		return err
	}
	description := selection.describeForJournal(rate.appendRate()...)
	o = o.With(flags.intent(description, c.Note)).Rate(optional.OrZero(c.Rate))
	err = run(o, ops.ScanConfig{DropUserIDs: c.DropUserIDs, Scope: selection.scope()})
	scanned := err == nil || errors.Is(err, errNegative)
	if len(c.Queue) > 0 && scanned {
		printNotice(stdio.err, describeUnreachedBacklog(ctx, o, c.Queue[0]))
	}
	return withMissingLadderHint(l, err)
}

// describeUnreachedBacklog also describes an empty queue, because the count is not current.
func describeUnreachedBacklog(ctx context.Context, o *ops.Operator, queue string) string {
	unreached := fmt.Sprintf("this command can't reach due retries in queue %q", queue)
	if report, err := o.Glance(ctx); err == nil {
		for _, q := range report.Queues {
			if q.Queue == queue && q.Ready != nil {
				backlog := pluralize(int(*q.Ready+optional.OrZero(q.Unacknowledged)), "message")
				return unreached + ", whose backlog was " + backlog + " a few seconds ago."
			}
		}
	}
	return unreached + ", if that queue still exists."
}

// showScanProgress makes a scan show its progress, until end is called.
func showScanProgress(out io.Writer, config *ops.ScanConfig) (end func()) {
	show, end := startProgress(out, "scanned")
	config.Progress = func(r ops.Result) { show(r.Done + r.Kept) }
	return end
}

type delayedScanCommand struct {
	All  bool `help:"List the messages even without a filter."`
	Most *int `aliases:"limit" help:"The most messages to list. Default: 20, or all with -o json and -o csv." placeholder:"N"`
	scanFlags
}

func (delayedScanCommand) Help() string {
	return `Without a filter, it counts the messages for each destination. With a filter, --all or -o csv, it lists them.

` + scanHelp + `

Examples:
  ladder delayed scan
  ladder delayed scan --search order-17
  ladder delayed scan --destination order.reminder -o csv > reminders.csv`
}

func (c *delayedScanCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	selection, err := c.filter()
	if err != nil {
		return err
	}
	limit := 20
	if c.Most != nil {
		limit = *c.Most
	} else if flags.isForProgram() {
		limit = math.MaxInt
	}
	if limit < 1 {
		return fmt.Errorf("%w: --most %d: must be at least 1", errUsage, limit)
	}
	write := func(out io.Writer, list iter.Seq[ops.Delayed]) error {
		return printDelayed(out, flags, list, "No message in the levels matches.")
	}
	if !c.isSet() && !c.All && !flags.wantsCSV() {
		limit = math.MaxInt
		write = func(out io.Writer, list iter.Seq[ops.Delayed]) error {
			return printDelayedGroups(out, flags, list)
		}
	}
	var result ops.Result
	found := 0
	prompt := confirmPrompt{action: "Look for the waiting messages", answer: "scan"}
	err = c.scan(ctx, flags, stdio, selection, prompt, func(o *ops.Operator, config ops.ScanConfig) error {
		return printSpooled(stdio.out, write, func(yield func(ops.Delayed) bool) (err error) {
			defer showScanProgress(stdio.err, &config)()
			result, err = o.ScanDelayed(ctx, config, func(m ops.Delayed) {
				if !selection.matches(m) {
					return
				}
				found++
				if found <= limit && !yield(m) {
					limit = 0
				}
			})
			return err
		})
	})
	reportUserIDs(stdio.err, result)
	if err != nil {
		return err
	}
	selection.mayBeHeld = leftHeldMessages(result)
	fmt.Fprintf(stdio.err, "The scan has finished, and has found %s among %d that were waiting.\n", pluralize(found, "message"), result.Done+result.Kept)
	reportOmittedRows(stdio.err, max(found-limit, 0), "more message")
	lines := result.Unseen
	for _, failure := range selection.withSearchErrors(result).Errors {
		lines = append(lines, failure.Error())
	}
	printFirstLines(stdio.err, lines)
	selection.reportMisses(stdio.err, nil)
	if leftHeldMessages(result) {
		return errors.Join(errNegative, errReported)
	}
	return flags.failIfIncomplete(len(lines) > len(result.Unseen))
}

type delayedStopCommand struct {
	All bool `help:"Stop all waiting messages. Otherwise a filter is required."`
	scanFlags
	insideNumbersFlag
}

func (delayedStopCommand) Help() string {
	return `Moves the selected messages to a queue of their own, and deletes nothing. "ladder stopped replay" with the same filter undoes that.

` + scanHelp + `

Examples:
  ladder delayed stop --destination order.reminder \
    --sent-since "2026-12-24 09:00" --sent-until "2026-12-24 11:00"
  ladder delayed stop --queue mailer`
}

func (c *delayedStopCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	selection, err := c.filter()
	if err != nil {
		return err
	}
	if c.isSet() == c.All {
		return fmt.Errorf("%w: pass either a filter, such as --destination, or --all", errUsage)
	}
	c.applyTo(selection.filter)
	return c.scan(ctx, flags, stdio, selection, confirmPrompt{action: "Stop the waiting messages", answer: "stop"}, func(o *ops.Operator, config ops.ScanConfig) error {
		end := showScanProgress(stdio.err, &config)
		result, err := o.StopDelayed(ctx, config, selection.matches)
		end()
		selection.mayBeHeld = leftHeldMessages(result)
		selection.reportMisses(stdio.err, err)
		// This is no failure, because scripts repeat a stop until it finds nothing.
		if unmatched := selection.checkIDsMatched(); err == nil && unmatched != nil {
			printNotice(stdio.err, unmatched.Error()+".")
		}
		reported := selection.withSearchErrors(result)
		defer adviseAfterStop(ctx, stdio.err, o, reported, err)
		defer adviseOnInsideNumbers(stdio.err, result)
		return reportResult(stdio, flags, "stopped", reported, err)
	})
}

// adviseAfterStop says whether the operator has to repeat the stop, and how to undo it.
func adviseAfterStop(ctx context.Context, out io.Writer, o *ops.Operator, result ops.Result, err error) {
	switch {
	case err != nil && result.Done+result.Kept > 0:
		printProse(out, "The command has not finished, so matching messages may still wait. Run it again.")
	case err != nil:
	case result.Done > 0:
		printProse(out, commandline.Complete(describeStopped(ctx, o, result.Done), o.Ladder()))
		printProse(out, "A stop can miss messages that are retried meanwhile, so repeat it until it stops nothing.")
	case len(result.Errors) == 0:
		printProse(out, "The stop has finished without a match, so you need not repeat it. No stop can reach messages that are already due.")
	}
	if leftHeldMessages(result) {
		printProse(out, "Held messages that match will still be delivered, and another stop can't reach them either. "+
			"To keep them from a handler, pause its queue, and see \"Held messages\" in docs/operations.md.")
	}
}

// describeStopped says where to look after a stop of n messages.
func describeStopped(ctx context.Context, o *ops.Operator, n int) string {
	if total, _, _ := o.CountStopped(ctx); total > int64(n) {
		return fmt.Sprintf("With those of earlier stops, %d messages are stopped. Before a replay, check its filter with `ladder stopped list`.", total)
	}
	return "See `ladder stopped list`. To undo this, run `ladder stopped replay`."
}
