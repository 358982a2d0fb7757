package main

import (
	"io"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/sheet"
	"github.com/rabbitladder/ladder/ops"
)

// messageFilterFlags add a filter by the deadline, which messages have, but the journal lacks.
type messageFilterFlags struct {
	filterFlags
	Expired bool `help:"Only messages whose deadline has passed. \"failed replay\" sends such messages only with this flag. It removes their deadline, so that handlers run."`
}

func (f messageFilterFlags) isSet() bool { return f.Expired || f.filterFlags.isSet() }

func (f messageFilterFlags) filter() (filter, error) {
	selection, err := f.filterFlags.filter()
	if err == nil {
		selection.conditions[0].Expired = f.Expired
	}
	return selection, err
}

func isExpired(d *ladder.Delivery) bool { return ops.Filter{Expired: true}.Failed(d) }

// describeDeadline returns the deadline of a failed message, or "" if it has none.
func describeDeadline(d *ladder.Delivery) string {
	deadline := formatIfSet(sheet.DeadlineOf(d.Headers))
	if isExpired(d) {
		return deadline + " (has passed, so a replay needs --expired)"
	}
	return deadline
}

// adviseOnExpired names the next commands if a replay has left expired messages. It spells out no
// replay, because one without the user's other filters would send more than the user has selected.
func adviseOnExpired(out io.Writer, l *ladder.Ladder, queue string, result ops.Result) {
	if result.KeptExpired == 0 {
		return
	}
	advice := commandline.For("failed list --expired", queue) + " lists all expired messages of the queue, and " +
		commandline.For("failed drop --expired --note WHY", queue) + " deletes them.\n" +
		"If handlers must get them after their deadline, repeat this command with --expired."
	printProse(out, commandline.Complete(advice, l))
}
