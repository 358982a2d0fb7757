package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"iter"

	"github.com/alecthomas/kong"

	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/ops"
)

type stoppedCommands struct {
	List   stoppedListCommand   `cmd:"" help:"List stopped messages. They stay stopped."`
	Show   stoppedShowCommand   `cmd:"" help:"Show one stopped message in full. It stays stopped."`
	Replay stoppedReplayCommand `cmd:"" help:"Send stopped messages on, with the rest of their delay."`
	Drop   stoppedDropCommand   `cmd:"" help:"Delete stopped messages."`
}

type stoppedListCommand struct {
	delayedSelection
	mostFlag
}

func (c *stoppedListCommand) Run(ctx context.Context, flags *ladderFlags, parsed *kong.Context, stdio streams) error {
	selection, err := c.filter()
	if err != nil {
		return err
	}
	emptyText := "Nothing is stopped."
	if c.isSet() {
		emptyText = "No stopped message matches."
	}
	err = queueList[ops.Delayed]{
		mostFlag:   c.mostFlag,
		isFiltered: c.isSet(),
		matches:    func(_ filter, m ops.Delayed) bool { return selection.matches(m) },
		scan: func(o *ops.Operator, f func(ops.Delayed) bool, options ...ops.ScanOption) (ops.Scan, error) {
			return o.ScanStopped(ctx, f, options...)
		},
		print: func(out io.Writer, list iter.Seq[ops.Delayed]) error {
			return printDelayed(out, flags, list, emptyText)
		},
	}.runWith(selection.filter, flags, parsed, stdio)
	selection.reportMisses(stdio.err, err)
	return err
}

type stoppedShowCommand struct {
	idArgument
	delayedSelection
}

func (c *stoppedShowCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	selection, err := c.filter()
	if err != nil {
		return err
	}
	what := "stopped message" + selection.describeOwn()
	scan := func(o *ops.Operator, _ filter, yield func(shownMessage) bool, options ...ops.ScanOption) (ops.Scan, error) {
		return o.ScanStopped(ctx, func(m ops.Delayed) bool {
			return !c.matchesID(m.MessageID) || !selection.matches(m) || yield(newShownStopped(m))
		}, options...)
	}
	return c.showFirst(ctx, flags, stdio, what, selection.filter, c.isSet(), scan)
}

type stoppedReplayCommand struct {
	Now bool    `help:"Make them due at once."`
	To  *string `help:"Send all of them to this destination instead of the original one." placeholder:"DESTINATION"`
	delayedSelection
	replayFlags
}

func (stoppedReplayCommand) Help() string {
	return `Each message keeps its attempt and its age. If its time has passed, it is delivered at once. The command needs --management-url to
compare this machine's clock with the broker's, unless you pass --now. In all other respects, it works like "ladder parking replay".

Examples:
  ladder stopped replay
  ladder stopped replay --queue mailer --now --rate 50
  ladder stopped replay --destination order.remindr --to order.reminder`
}

func (c *stoppedReplayCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	selection, err := c.filter()
	if err := cmp.Or(err, c.check(), checkNotBlank("to", c.To)); err != nil {
		return err
	}
	o, _, err := flags.operator()
	if err != nil {
		return err
	}
	defer o.Close()
	var details []string
	if c.Now {
		details = append(details, "due at once")
	}
	if c.To != nil {
		details = append(details, fmt.Sprintf("to destination %q", *c.To))
	}
	details = c.appendRate(details...)
	intent := flags.intent(selection.describeForJournal(details...), c.Note)
	o = c.withRate(o).With(intent)
	show, end := startProgress(stdio.err, c.verb())
	config := ops.ReplayStoppedConfig{
		Now:      c.Now,
		To:       optional.OrZero(c.To),
		Progress: func(r ops.Result) { show(r.Done) },
	}
	result, err := o.ReplayStopped(ctx, config, selection.matches, c.options(stdio)...)
	end()
	selection.reportMisses(stdio.err, err)
	return reportSelected(stdio, flags, c.verb(), selection.filter, result, err)
}

type stoppedDropCommand struct {
	delayedSelection
	dropFlags
}

func (c *stoppedDropCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	selection, err := c.filter()
	if err != nil {
		return err
	}
	c.applyTo(selection.filter)
	logDrops, flushLog := logDropsTo(stdio.err)
	defer flushLog()
	o, l, err := flags.operator(logDrops)
	if err != nil {
		return err
	}
	defer o.Close()
	o = o.With(flags.intent(selection.describeForJournal(), c.Note))
	err = queueDrop[ops.Delayed]{
		dropFlags: c.dropFlags,
		action:    fmt.Sprintf("Delete all stopped messages of %s%s", l, selection),
		kind:      "stopped",
		selection: selection.filter,
		matches:   selection.matches,
		key:       overview.KeyOfStopped,
		drop: func(o *ops.Operator, note string, choose func(ops.Delayed) bool, options ...ops.DropOption) (ops.Result, error) {
			return o.DropStopped(ctx, note, choose, options...)
		},
	}.run(ctx, o, flags, stdio)
	selection.reportMisses(stdio.err, err)
	return err
}
