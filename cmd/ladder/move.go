package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

type moveCommand struct {
	To  otherLadderFlags `embed:"" prefix:"to-" envprefix:"LADDER_TO_"`
	Yes bool             `help:"Skip the confirmation."`
	userIDFlag
}

func (moveCommand) Help() string {
	return `Moves all waiting messages to another ladder, each with the rest of its delay. Before that, declare the other ladder, bind its queues
and stop the publishers of this one. Messages stay here if no queue is bound to their destination in the other ladder. If you
interrupt the command, no message is lost: run it again. Stopped messages are moved too, and stay stopped.

Messages in holding queues cannot be moved. The command says how many there are and when the last is due, and exits with 1: keep
this ladder until then. It also exits with 1 if it cannot count them, as without --management-url.

Examples:
  ladder --levels 26 --unit 500ms declare
  ladder move --to-levels 26 --to-unit 500ms
  LADDER_TO_URL=amqp://user:password@other-host/vhost ladder move`
}

func (c *moveCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	from, l, err := flags.operator(logWarningsTo(stdio.err))
	if err != nil {
		return err
	}
	defer from.Close()
	otherLadder := c.To.withDefaults(flags)
	to, other, err := otherLadder.operator()
	if err != nil {
		return fmt.Errorf("the other ladder: %w", err)
	}
	defer to.Close()
	prompt := confirmPrompt{
		action:    fmt.Sprintf("Move all messages of %s into %s %s. The publishers of %s must be stopped", l, other, otherLadder.brokerLocation(), l),
		answer:    "move",
		skip:      c.Yes,
		summarize: func(ctx context.Context) (string, error) { return fetchMessageSummary(ctx, from) },
	}
	if err := prompt.ask(ctx, flags, stdio); err != nil {
		return err
	}
	result, err := moveAll(ctx, from, to, stdio, c.userIDOption())
	return reportResult(stdio, flags, "moved", result, err)
}

func moveAll(ctx context.Context, from, to *ops.Operator, stdio streams, userIDs ops.RepublishOption) (ops.Result, error) {
	show, end := startProgress(stdio.err, "moved")
	defer end()
	result, err := from.Move(ctx, to, func(r ops.Result) { show(r.Done) }, userIDs)
	if notEmpty, ok := errors.AsType[*ladder.NotEmptyError](err); ok && !leftHeldMessages(result) {
		err = notMovedError{notEmpty}
	}
	return result, err
}

// A notMovedError rewords a NotEmptyError for a move. The original text is about removing a ladder.
type notMovedError struct{ cause *ladder.NotEmptyError }

func (e notMovedError) Error() string {
	var queues []string
	for _, name := range sortedKeys(e.cause.Messages) {
		queues = append(queues, fmt.Sprintf("%d of %s", e.cause.Messages[name], name))
	}
	return "other readers or dead-letter workers still hold messages: " + strings.Join(queues, ", ")
}

func (e notMovedError) Unwrap() error { return e.cause }

type realignCommand struct {
	userIDFlag
	noteFlag
	ignoredYesFlag
}

func (realignCommand) Help() string {
	return `A message waits in several queues, one after another. If the broker is down when it should change queues, it is late by up to the length
of the outage, even if it is due much later. This command publishes each waiting message again, with the rest of its delay. Publishers
and consumers can keep running. If you interrupt the command, no message is lost: run it again.

If a message blocks a holding queue, the command sends it through the levels instead. If that would make the message much later,
the command leaves it where it is, and names it.

Example:
  ladder realign`
}

func (c *realignCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	o, l, err := flags.operator(logWarningsTo(stdio.err))
	if err != nil {
		return err
	}
	defer o.Close()
	show, end := startProgress(stdio.err, "realigned")
	acting := o.With(flags.intent("all waiting messages", c.Note))
	result, err := acting.Realign(ctx, func(r ops.Result) { show(r.Done) }, c.userIDOption())
	end()
	return reportResult(stdio, flags, "realigned", result, withMissingLadderHint(l, err))
}
