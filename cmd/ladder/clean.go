package main

import (
	"context"
	"errors"
	"fmt"
)

type cleanCommand struct{}

// Help is what kong adds to the command's help.
func (cleanCommand) Help() string {
	return `Deletes the entry queues, marks and empty failed queues of queues that do not exist, such as the temporary queues of
earlier pods. Queues that hold messages stay. Retries that still wait are parked when they fall due.

It also deletes the exchanges of interrupted replays. A replay that is running then keeps its remaining messages.

It needs the management API and takes 15 seconds. Failed queues that you name in --failed-queues stay.`
}

// Run runs the command.
func (cleanCommand) Run(ctx context.Context, flags *ladderFlags, with streams) error {
	if flags.ManagementURL == "" {
		return fmt.Errorf("%w: --management-url is missing: AMQP does not list queues", errUsage)
	}
	o, _, err := flags.operator(logTo(with.err))
	if err != nil {
		return err
	}
	defer o.Close()
	cleaned, err := o.Clean(ctx)
	nothing := len(cleaned.Queues)+len(cleaned.Exchanges) == 0
	switch {
	case nothing && err != nil:
		return err
	case flags.json():
		return errors.Join(err, writeJSON(with.out, cleaned))
	case nothing:
		fmt.Fprintln(with.out, "nothing was deleted")
	}
	for _, name := range cleaned.Queues {
		fmt.Fprintf(with.out, "queue %s is deleted\n", name)
	}
	for _, name := range cleaned.Exchanges {
		fmt.Fprintf(with.out, "exchange %s is deleted\n", name)
	}
	return err
}
