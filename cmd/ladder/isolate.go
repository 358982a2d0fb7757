package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/rabbitladder/ladder/ops"
)

type isolateCommand struct {
	Queues []string `arg:"" optional:"" help:"The queues. They must exist."`
	All    bool     `help:"All bound queues except temporary ones, and later those that consumers create or ladder bind adds."`
	Force  bool     `xor:"how" help:"Accept any consumers. They must never bind the queue to the ladder."`
	Undo   bool     `xor:"how" help:"Bind the destinations to the queues themselves, as earlier versions do."`
	noteFlag
}

// Help is what kong adds to the command's help.
func (isolateCommand) Help() string {
	return `Routes the destinations of a queue through its entry queue. While the queue is full or down, its messages
wait there and delay no others. Programs can keep running. It needs the management API.

Earlier versions bind the queue itself, and each message would then come twice. The command refuses while
they consume the queue. Undo it before you roll back to one.

Examples:
  ladder isolate --all
  ladder isolate mailer billing
  ladder isolate --undo mailer`
}

// Run runs the command.
func (c *isolateCommand) Run(ctx context.Context, flags *ladderFlags, with streams) error {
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
	show, end := func(int) {}, func() {}
	queues, err := o.With(flags.intent("", c.Note)).Isolate(ctx, ops.IsolateConfig{
		Queues: c.Queues, All: c.All, Force: c.Force, Undo: c.Undo,
		Progress: func(done, total int) {
			if done == 1 && total > 1 {
				show, end = progress(with.err, fmt.Sprintf("switching %d queues, done:", total))
			}
			show(done)
		},
	})
	end()
	switch {
	case errors.Is(err, ops.ErrOtherConsumers):
		return fmt.Errorf("%w. Update them, or use --force if they never bind the queue or are up to date", err)
	case err != nil:
		return err
	case flags.json():
		return writeJSON(with.out, map[string]any{"queues": queues, "isolated": !c.Undo})
	}
	state := "isolated"
	if c.Undo {
		state = "bound directly, and can delay other queues"
	}
	for _, queue := range queues {
		fmt.Fprintf(with.out, "%s is %s\n", queue, state)
	}
	if c.All && !c.Undo {
		fmt.Fprintln(with.out, "New queues are isolated from the start.")
	}
	return nil
}
