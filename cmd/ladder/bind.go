package main

import (
	"context"
	"fmt"
)

// bindArguments are the arguments of "ladder bind" and "ladder unbind".
type bindArguments struct {
	Queue        string   `arg:"" help:"The queue. It must exist before you bind it."`
	Destinations []string `arg:"" help:"The destinations whose messages it gets."`
}

type bindCommand struct{ bindArguments }

func (bindCommand) Help() string {
	return `Consumers of this library bind their queues themselves. Use this command for other consumers, and for repairs.
A queue with a length limit and reject-publish can delay other queues while it is full. If you set --management-url, the command
therefore isolates such a queue when it binds it for the first time. After "ladder isolate --all", it also isolates any other
queue that is not bound yet and has no consumers.

A classic queue that is auto-delete, is not durable or expires within an hour is bound through the shared entry queue, so that
its deletion cannot stop the ladder. The last hop to such a queue is at most once.

Examples:
  ladder bind mailer email.delivery email.digest`
}

func (c *bindCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	o, _, err := flags.operator(logTo(stdio.err))
	if err != nil {
		return err
	}
	defer o.Close()
	if err := o.Bind(ctx, c.Queue, c.Destinations...); err != nil {
		return flags.explainMissingQueue(ctx, o, err, c.Queue)
	}
	return c.printResult(flags, stdio, "bound to")
}

type unbindCommand struct{ bindArguments }

func (c *unbindCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	o, _, err := flags.operator(logTo(stdio.err))
	if err != nil {
		return err
	}
	defer o.Close()
	if err := o.Unbind(ctx, c.Queue, c.Destinations...); err != nil {
		return flags.explainMissingQueue(ctx, o, err, c.Queue)
	}
	printNotice(stdio.err, flags.describeIfMissing(ctx, o, c.Queue, nil)) // the broker unbinds a missing queue without an error
	return c.printResult(flags, stdio, "no longer bound to")
}

func (a *bindArguments) printResult(flags *ladderFlags, stdio streams, how string) error {
	if flags.wantsJSON() {
		return writeJSON(stdio.out, map[string]any{"queue": a.Queue, "destinations": a.Destinations})
	}
	for _, destination := range a.Destinations {
		if _, err := fmt.Fprintf(stdio.out, "%s is %s %s\n", a.Queue, how, destination); err != nil {
			return err
		}
	}
	return nil
}
