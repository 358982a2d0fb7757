package main

import (
	"context"
	"fmt"
	"io"
	"iter"
	"maps"
	"slices"

	"github.com/alecthomas/kong"

	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/ops"
)

type parkingCommands struct {
	List   parkingListCommand   `cmd:"" help:"List parked messages. They stay parked."`
	Show   parkingShowCommand   `cmd:"" help:"Show one parked message in full. It stays parked."`
	Replay parkingReplayCommand `cmd:"" help:"Send parked messages to their destination or another one."`
	Drop   parkingDropCommand   `cmd:"" help:"Delete parked messages."`
	Policy parkingPolicyCommand `cmd:"" help:"Add a parking queue to a ladder of NServiceBus or Celery."`
}

// A parkedSelection has the flags that select parked messages. A due message is parked if no queue
// is bound to its destination.
type parkedSelection struct {
	destinationFlags
	messageFilterFlags
}

type destinationFlags struct {
	Destination string `help:"Only messages for this destination."`
	Exchange    string `help:"Only messages that were delayed to this exchange."`

	seen map[string]bool // the destinations of the messages that were read
}

func (c *destinationFlags) hasDestination() bool { return c.Destination != "" || c.Exchange != "" }

func (c *destinationFlags) matches(filter filter, p ops.Parked) bool {
	if c.seen == nil {
		c.seen = map[string]bool{}
	}
	c.seen[p.Destination] = true
	matchesDestination := c.Destination == "" || p.Destination == c.Destination
	matchesExchange := c.Exchange == "" || p.ToExchange == c.Exchange
	return matchesDestination && matchesExchange && filter.matchesParked(p)
}

// reportUnknownDestination warns if the command has succeeded without seeing a message for
// --destination. It returns the command's error.
func (c *destinationFlags) reportUnknownDestination(out io.Writer, err error) error {
	if err == nil && c.Destination != "" && !c.seen[c.Destination] {
		others := suggestNames(c.Destination, "Parked destinations", slices.Collect(maps.Keys(c.seen)))
		printNotice(out, fmt.Sprintf("no parked message was found for %q.%s", c.Destination, others))
	}
	return err
}

func (c parkedSelection) String() string { return "all messages" + c.describeDestination() }

func (c *destinationFlags) describeDestination() (text string) {
	if c.Destination != "" {
		text += fmt.Sprintf(" for %q", c.Destination)
	}
	if c.Exchange != "" {
		text += fmt.Sprintf(" for exchange %q", c.Exchange)
	}
	return text
}

type parkingListCommand struct {
	destinationFlags
	listFlags
}

func (c *parkingListCommand) isSet() bool { return c.hasDestination() || c.listFlags.isSet() }

func (c *parkingListCommand) Run(ctx context.Context, flags *ladderFlags, parsed *kong.Context, stdio streams) error {
	err := queueList[ops.Parked]{
		listFlags:  c.listFlags,
		isFiltered: c.isSet(),
		matches:    c.matches,
		scan: func(o *ops.Operator, f func(ops.Parked) bool, options ...ops.ScanOption) (ops.Scan, error) {
			return o.ScanParked(ctx, f, options...)
		},
		print:     func(out io.Writer, list iter.Seq[ops.Parked]) error { return c.print(out, flags, list) },
		describe:  overview.ParkedMessage,
		summarize: func(s listSummary) error { return s.printParked(ctx) },
	}.run(flags, parsed, stdio)
	return c.reportUnknownDestination(stdio.err, err)
}

type parkingReplayCommand struct {
	parkedSelection
	replayFlags
	To string `help:"Send all of them to this destination instead of the original one." placeholder:"DESTINATION"`
}

func (parkingReplayCommand) Help() string {
	return `The broker confirms each message before it leaves the parking queue. If you interrupt the command, no message is lost, but some
can be duplicated. With --management-url, it respects the length limits of queues as "ladder failed replay" does.

A message that was parked from an entry queue returns only to the queue behind that entry queue.
To send it to another queue, use --to ladder-retry.QUEUE.

Examples:
  ladder parking replay
  ladder parking replay --destination email.delivry --to email.delivery`
}

func (c *parkingReplayCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	filter, err := c.filter()
	if err != nil {
		return err
	}
	if err := c.check(); err != nil {
		return err
	}
	o, _, err := flags.operator()
	if err != nil {
		return err
	}
	defer o.Close()
	var details []string
	if c.To != "" {
		details = append(details, fmt.Sprintf("to destination %q", c.To))
	}
	details = c.appendRate(details...)
	intent := flags.intent(filter.describeForJournal(c.String(), details...), c.Note)
	o = c.withRate(o).With(intent)
	show, end := startProgress(stdio.err, c.verb())
	choose := func(p ops.Parked) string {
		switch {
		case !c.matches(filter, p):
			return ""
		case c.To != "":
			return c.To
		}
		return p.Destination
	}
	result, err := o.ReplayParked(ctx, choose, func(r ops.Result) { show(r.Done) }, c.options(stdio)...)
	end()
	return c.reportUnknownDestination(stdio.err, reportSelected(stdio, flags, c.verb(), filter, result, err))
}

type parkingDropCommand struct {
	parkedSelection
	dropFlags
}

func (c *parkingDropCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	filter, err := c.filter()
	if err != nil {
		return err
	}
	c.applyTo(filter)
	logDrops, flushLog := logDropsTo(stdio.err)
	defer flushLog()
	o, l, err := flags.operator(logDrops)
	if err != nil {
		return err
	}
	defer o.Close()
	o = o.With(flags.intent(filter.describeForJournal(c.String()), c.Note))
	err = queueDrop[ops.Parked]{
		dropFlags: c.dropFlags,
		action:    fmt.Sprintf("Delete %s of %s%s", c.parkedSelection, l.ParkingQueue(), filter.String()),
		kind:      "parked",
		selection: filter,
		matches:   func(p ops.Parked) bool { return c.matches(filter, p) },
		key:       overview.KeyOfParked,
		drop: func(o *ops.Operator, note string, choose func(ops.Parked) bool, options ...ops.DropOption) (ops.Result, error) {
			return o.DropParked(ctx, note, choose, options...)
		},
	}.run(ctx, o, flags, stdio)
	return c.reportUnknownDestination(stdio.err, err)
}

type parkingPolicyCommand struct {
	Apply  bool `help:"Declare the parking queue and set the policy." xor:"change"`
	Remove bool `help:"Remove the policy and the parking queue, if that is empty." xor:"change"`
	Yes    bool `help:"Skip the confirmation."`
}

func (parkingPolicyCommand) Help() string {
	return `Ladders of NServiceBus and Celery have no parking queue. If no queue is bound to the destination of a message, it stays in the last
level that it waited in. 32 such messages block that level for all destinations.

This command adds a parking queue through a policy. The policy sets an alternate exchange for the delivery exchange, and changes
nothing else in the ladder. Without --apply or --remove, the command only shows the policy.

Examples:
  ladder --format nservicebus-v2 parking policy
  ladder --format celery parking policy --apply`
}

func (c *parkingPolicyCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	o, l, err := flags.operator()
	if err != nil {
		return err
	}
	defer o.Close()
	policy, err := o.ParkingPolicy()
	if err != nil {
		return err
	}
	var change func(context.Context) error
	var what, word string
	switch {
	case c.Apply:
		change = func(ctx context.Context) error {
			ctx, cancel := flags.withTimeout(ctx)
			defer cancel()
			return o.AddParkingPolicy(ctx)
		}
		word = "apply"
		what = fmt.Sprintf("Set a policy on exchange %s, which other programs use", l.DeliveryExchange())
	case c.Remove:
		change = o.RemoveParkingPolicy
		word = "remove"
		what = fmt.Sprintf("Remove the policy of exchange %s, and delete queue %s", l.DeliveryExchange(), l.ParkingQueue())
	}
	if change != nil {
		prompt := confirmPrompt{action: what, answer: word, skip: c.Yes}
		if err := prompt.ask(ctx, flags, stdio); err != nil {
			return err
		}
		if err := change(ctx); err != nil {
			return err
		}
	}
	switch {
	case flags.wantsJSON():
		return writeJSON(stdio.out, policy)
	case c.Apply:
		_, err = fmt.Fprintf(stdio.out, "%s now parks unroutable messages in %s\n", l, l.ParkingQueue())
	case c.Remove:
		_, err = fmt.Fprintf(stdio.out, "%s does not park messages\n", l)
	default:
		_, err = fmt.Fprintf(stdio.out, "--apply declares exchange %s and queue %s, then sets the same policy as this command:\n\n  %s\n\nThe policy is not set while \"ladder inspect\" reports alternate-exchange-missing.\n", l.UnroutableExchange(), l.ParkingQueue(), policy.Command())
	}
	return err
}
