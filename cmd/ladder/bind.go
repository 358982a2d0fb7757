package main

import (
	"context"
	"fmt"
	"slices"

	"github.com/rabbitladder/ladder/ops"
)

// bindArguments are the arguments of "ladder bind" and "ladder unbind".
type bindArguments struct {
	Queue        string   `arg:"" help:"The queue. It must exist before you bind it."`
	Destinations []string `arg:"" help:"The destinations whose messages it gets."`
	ignoredYesFlag
}

type bindCommand struct{ bindArguments }

func (bindCommand) Help() string {
	return `Consumers of this library bind their queues themselves. Use this command for other consumers, and for repairs.
Delayed messages pass through the queue's entry queue, so a queue that is full, down or deleted delays no others. The command
moves a direct binding of these destinations to that route. If the broker refuses the route, the command warns and binds the
queue directly. After "ladder isolate --all", it also isolates a permanent queue that has no entry queue yet.

A classic queue that is auto-delete, is not durable or expires within an hour is bound through the shared entry queue, whose
last hop is at most once. Other temporary queues are bound directly. A temporary queue gets its own entry queue if it is
isolated, or if its arguments have a length limit and reject-publish.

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
	return c.printResult(flags, stdio, nil, func(destination string) string { return "is bound to " + destination })
}

type unbindCommand struct{ bindArguments }

func (unbindCommand) Help() string {
	return `A running consumer binds its Destinations and its retries again, unless it is passive. So change or stop it first, as
docs/changes.md describes. The destination ladder-retry.QUEUE stands for the retries of a queue.

With --management-url, the command names each destination that the queue was not bound to. That is not an error.

Examples:
  ladder unbind mailer email.digest
  ladder unbind mailer email.delivery ladder-retry.mailer`
}

func (c *unbindCommand) Run(ctx context.Context, flags *ladderFlags, stdio streams) error {
	o, l, err := flags.operator(logTo(stdio.err))
	if err != nil {
		return err
	}
	defer o.Close()
	bound, isKnown := c.readDestinations(ctx, flags, o) // the broker removes a missing binding without an error
	if err := o.Unbind(ctx, c.Queue, c.Destinations...); err != nil {
		return flags.explainMissingQueue(ctx, o, err, c.Queue)
	}
	if text := flags.describeIfMissing(ctx, o, c.Queue, nil); text != "" {
		printNotice(stdio.err, text)
		isKnown = false // a report omits the bindings of a deleted queue's entry queue
	} else {
		printNotice(stdio.err, "a running consumer binds its Destinations and its retries again, unless it is passive. See docs/changes.md.")
	}
	mayBeBound := func(destination string) bool { return !isKnown || slices.Contains(bound, destination) }
	notBound := slices.DeleteFunc(slices.Clone(c.Destinations), mayBeBound)
	return c.printResult(flags, stdio, notBound, func(destination string) string {
		switch {
		case !isKnown:
			return fmt.Sprintf("is not bound to %s. The command could not see whether it was bound before, so check the spelling.", destination)
		case slices.Contains(notBound, destination):
			return fmt.Sprintf("was not bound to %s in %s.%s", destination, l, suggestNames(destination, "Its destinations", bound))
		}
		return "is no longer bound to " + destination
	})
}

// readDestinations returns the destinations of the queue, if the management API shows them in time.
func (c *unbindCommand) readDestinations(ctx context.Context, flags *ladderFlags, o *ops.Operator) (bound []string, isKnown bool) {
	if flags.ManagementURL == "" {
		return nil, false
	}
	ctx, cancel := context.WithTimeout(ctx, flags.shortTimeout())
	defer cancel()
	report, err := o.Survey(ctx)
	if err != nil {
		return nil, false
	}
	return boundDestinations(report, c.Queue), report.Destinations != nil
}

// boundDestinations returns the destinations that a queue is bound to, including that of its retries.
func boundDestinations(report *ops.Report, queue string) (bound []string) {
	for _, d := range report.Destinations {
		if d.Target == queue && !d.ToExchange && d.Destination != "" {
			bound = append(bound, d.Destination)
		}
	}
	return bound
}

func (a *bindArguments) printResult(flags *ladderFlags, stdio streams, notBound []string, describe func(destination string) string) error {
	if flags.wantsJSON() {
		return writeJSON(stdio.out, struct {
			Destinations []string `json:"destinations"`
			NotBound     []string `json:"not_bound,omitempty"`
			Queue        string   `json:"queue"`
		}{a.Destinations, notBound, a.Queue})
	}
	for _, destination := range a.Destinations {
		if _, err := fmt.Fprintln(stdio.out, a.Queue, describe(destination)); err != nil {
			return err
		}
	}
	return nil
}
