package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/rabbitladder/ladder/ops"
)

type isolateCommand struct {
	Queues []string `arg:"" optional:"" help:"The queues. They must exist."`
	All    bool     `help:"Isolate all bound queues except temporary ones. Queues that are first bound later are then isolated, too."`
	Force  bool     `xor:"how" help:"Isolate the queue whatever consumers it has. They must never bind the queue to the ladder."`
	Undo   bool     `xor:"how" help:"End the isolation: undelayed messages go straight to the queues again."`
	noteFlag
	ignoredYesFlag
}

func (isolateCommand) Help() string {
	return `Sends undelayed messages through a queue's entry queue, as delayed ones go anyway. While the queue is full or down, a
publish then succeeds, and its message waits there. Programs can keep running. The command needs the management API.

The command also moves the queue's direct bindings to that route. If a program makes such a binding again, each message arrives
twice. The command therefore refuses a directly bound queue with consumers of another library, unless you pass --force.

Examples:
  ladder isolate --all
  ladder isolate mailer billing
  ladder isolate --undo mailer`
}

func (c *isolateCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	switch {
	case c.All == (len(c.Queues) > 0):
		return fmt.Errorf("%w: give either queues or --all", errUsage)
	case flags.ManagementURL == "":
		return fmt.Errorf("%w: --management-url is missing: AMQP does not show bindings", errUsage)
	}
	o, _, err := flags.operator()
	if err != nil {
		return err
	}
	defer o.Close()
	show := func(int) {}
	end := func() {}
	queues, err := o.With(flags.intent("", c.Note)).Isolate(ctx, ops.IsolateConfig{
		Queues: c.Queues,
		All:    c.All,
		Force:  c.Force,
		Undo:   c.Undo,
		Progress: func(done, total int) {
			if done == 1 && total > 1 {
				show, end = startProgress(stdio.err, fmt.Sprintf("changing %d queues, done:", total))
			}
			show(done)
		},
	})
	end()
	switch {
	case errors.Is(err, ops.ErrOtherConsumers):
		return fmt.Errorf("%w. Update them, or use --force if they never bind the queue or are up to date", err)
	case err != nil:
		return flags.explainMissingQueue(ctx, o, err, c.Queues...)
	case flags.wantsJSON():
		return writeJSON(stdio.out, map[string]any{"queues": queues, "isolated": !c.Undo})
	}
	state := "isolated"
	if c.Undo {
		state = "not isolated"
	}
	for _, queue := range queues {
		fmt.Fprintf(stdio.out, "%s is %s\n", queue, state)
	}
	if c.All && !c.Undo {
		fmt.Fprintln(stdio.out, "New queues are isolated from the start.")
	}
	return nil
}
