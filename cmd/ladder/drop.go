package main

import (
	"context"
	"fmt"

	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops"
)

type dropFlags struct {
	insideNumbersFlag
	Note string `help:"Why you delete them, for the log and the journal." required:""`
	Yes  bool   `help:"Skip the confirmation."`
}

// A queueDrop deletes failed, parked or stopped messages.
type queueDrop[T any] struct {
	dropFlags
	action    string // what the prompt asks about
	kind      string // "failed", "parked" or "stopped"
	selection filter
	matches   func(T) bool
	key       func(T) overview.MessageKey
	drop      func(o *ops.Operator, note string, choose func(T) bool, options ...ops.DropOption) (ops.Result, error)
}

// A dropCount is what the prompt has counted.
type dropCount struct {
	// keys also has the matching messages that the drop will leave, so that it names them.
	keys         overview.PendingKeys
	isIncomplete bool // the count may have missed matching messages
}

// run deletes the matching messages. Unless --yes is set, it asks for confirmation, and deletes
// only the messages that the prompt has counted.
func (d queueDrop[T]) run(ctx context.Context, o *ops.Operator, flags *ladderFlags, stdio streams) error {
	counted := &dropCount{keys: overview.PendingKeys{}}
	prompt := confirmPrompt{
		action:    d.action,
		summarize: func(context.Context) (string, error) { return d.count(o, counted) },
		answer:    "drop",
		skip:      d.Yes,
	}
	if err := prompt.ask(ctx, flags, stdio); err != nil {
		return err
	}
	*d.selection.unsearchable = unsearchableMessages{} // reset, or the dry run's messages would count twice
	clear(d.selection.matchedIDs)

	result, err := d.drop(o, d.Note, d.chooser(counted.keys))
	hasSeenAll := err == nil && !result.Shared
	if hasSeenAll && !counted.keys.IsEmpty() {
		printNotice(stdio.err, pluralize(counted.keys.Count(), "counted message")+" had left the queue, or had failed again.")
	}
	result.Shared = result.Shared || counted.isIncomplete
	defer adviseOnInsideNumbers(stdio.err, result)
	return reportSelected(stdio, flags, "dropped", d.selection, result, err)
}

// count adds the matching messages to counted, and returns a summary for the prompt. It uses a dry
// run, which is not recorded in the journal.
func (d queueDrop[T]) count(o *ops.Operator, counted *dropCount) (string, error) {
	result, err := d.drop(o, "none is dropped", func(message T) bool {
		matches := d.matches(message)
		if matches {
			counted.keys.Add(d.key(message))
		}
		return matches
	}, ops.DryRun())
	if err != nil {
		return "", err
	}
	summary := fmt.Sprintf("%d of %s", result.Done, pluralize(result.Done+result.Kept, d.kind+" message"))
	if left := counted.keys.Count() - result.Done; left > 0 && len(result.Errors) > 0 {
		summary += fmt.Sprintf("\n  The drop will leave and name %s. The first: %s", pluralize(left, "more message"),
			escapeControls(commandline.WithoutPrefixes(result.Errors[0].Error()), ""))
	}
	counted.isIncomplete = result.Shared
	if counted.isIncomplete {
		summary += "\n  Some messages were not counted, " + overview.WhyNotFound + ". They will not be deleted."
	}
	return summary, nil
}

// chooser returns the function that chooses the messages to delete. After a prompt, that function
// removes each chosen message from counted.
func (d queueDrop[T]) chooser(counted overview.PendingKeys) func(T) bool {
	if d.Yes {
		return d.matches
	}
	return func(message T) bool { return d.matches(message) && counted.Take(d.key(message)) }
}
