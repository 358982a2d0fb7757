package main

import (
	"context"
	"fmt"
	"math"

	"github.com/rabbitladder/ladder/ops"
)

type dropFlags struct {
	Note string `help:"Why you delete them, for the log and the journal." required:""`
	Yes  bool   `help:"Skip the confirmation."`
}

// confirmAndDrop asks for confirmation and deletes the matching messages. It deletes at most as
// many as the prompt showed, even if more have arrived since. takesAll means that no filter is set.
func confirmAndDrop[T any](
	ctx context.Context, flags *ladderFlags, stdio streams, c dropFlags, what, kind string, selection filter, takesAll bool, matches func(T) bool,
	o *ops.Operator, drop func(ctx context.Context, o *ops.Operator, note string, choose func(T) bool) (ops.Result, error),
) error {
	limit := math.MaxInt // stays unlimited if --yes skips the prompt
	prompt := confirmPrompt{action: what, answer: "drop", skip: c.Yes, summarize: func(ctx context.Context) (string, error) {
		limit = 0
		// Count the messages with a dry run, which is not recorded in the journal.
		counted, err := drop(ctx, o.DryRun(), "none is dropped", func(message T) bool {
			if matches(message) {
				limit++
			}
			return false
		})
		return fmt.Sprintf("%d of %s", limit, pluralize(counted.Kept, kind+" message")), err
	}}
	if err := prompt.ask(ctx, flags, stdio); err != nil {
		return err
	}
	*selection.unsearchable = unsearchableMessages{} // reset, or the dry run's messages would count twice
	clear(selection.matchedIDs)
	choose := func(message T) bool {
		if !matches(message) || limit == 0 {
			return false
		}
		limit--
		return true
	}
	if takesAll && c.Yes {
		choose = nil // see ops.ErrDeliveryLimit
	}
	result, err := drop(ctx, o, c.Note, choose)
	return reportSelected(stdio, flags, "dropped", selection, result, err)
}
