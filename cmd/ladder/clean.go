package main

import (
	"context"
	"errors"
	"fmt"
)

type cleanCommand struct{ ignoredYesFlag }

func (cleanCommand) Help() string {
	return `Deletes what is left of queues that no longer exist, such as the temporary queues of stopped pods: their entry queues, their
failed queues, and the exchanges in which ladder records their state, except for pauses.
If an exchange that got delayed messages was deleted or unbound from the ladder, it deletes the ladder's objects in front of that exchange.
It deletes the routes of short-lived queues that are gone, too.
The command never deletes a queue that holds messages.
If retries for a deleted queue are still waiting, they are parked when they are due.

It also deletes the exchanges that interrupted replays have left behind. If a replay is running at that moment, its remaining
messages stay where they are.

Don't run it during a deployment. It can delete the entry queue of a consumer that starts at that instant, whose messages are then
parked for about 40 seconds.

It needs the management API and takes 15 seconds. Failed queues that you name in --failed-queues stay.`
}

func (cleanCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	if flags.ManagementURL == "" {
		return fmt.Errorf("%w: --management-url is missing: AMQP does not list queues", errUsage)
	}
	o, _, err := flags.operator(logTo(stdio.err))
	if err != nil {
		return err
	}
	defer o.Close()
	cleaned, err := o.Clean(ctx)
	nothing := len(cleaned.Queues)+len(cleaned.Exchanges)+len(cleaned.Bindings) == 0
	switch {
	case nothing && err != nil:
		return err
	case flags.wantsJSON():
		return errors.Join(err, writeJSON(stdio.out, cleaned))
	case nothing:
		fmt.Fprintln(stdio.out, "nothing was deleted")
	}
	for _, name := range cleaned.Queues {
		fmt.Fprintf(stdio.out, "queue %s is deleted\n", name)
	}
	for _, name := range cleaned.Exchanges {
		fmt.Fprintf(stdio.out, "exchange %s is deleted\n", name)
	}
	for _, name := range cleaned.Bindings {
		fmt.Fprintf(stdio.out, "binding %s is deleted\n", name)
	}
	return err
}
