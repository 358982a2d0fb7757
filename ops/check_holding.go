package ops

import (
	"fmt"
	"slices"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/phrase"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

// checkHolding finds holding queues whose messages do not reach their destinations on time. On
// RabbitMQ 4.4, a message can wait in one holding queue instead of passing through the levels.
func (d *diagnosis) checkHolding() {
	for _, name := range d.snapshot.Holding.Queues {
		object := phrase.Queue(name)
		if slices.Contains(d.snapshot.Holding.Blocked, name) {
			d.add(Error, HoldingBlocked, object,
				describeCount(d.snapshot.Depths.Ready[name])+" in the state ready, and none left during this inspection. The first one has not expired, and makes those behind it late.",
				"Run `ladder realign`. Then check the clocks of the publishers and the broker. A message that took long to reach the broker has the same effect as a wrong clock.")
		}
		if d.snapshot.Holding.HasConsumer[name] {
			d.add(Error, HoldingConsumed, object, "It has a consumer, which takes messages when they are due. They do not reach their destinations.",
				"Stop the consumer, unless it is a running command of ladder. The management UI shows its connection.")
		}
	}
}

// holdingNotes returns a line for Report.Notes if publishers cannot reach some holding queues.
func holdingNotes(l *ladder.Ladder, s *snapshot.Snapshot) []string {
	missing := len(l.HoldingQueues()) - len(s.ExistingHoldingTopology(l).Bindings)
	isOff := l.Config().MaxHoldingDelay < 0
	if !s.UsedAPI || isOff || len(s.Holding.Queues) == 0 || missing == 0 {
		return nil
	}
	return []string{fmt.Sprintf("Publishers cannot reach %d of the holding queues: a queue, an exchange or a binding is missing. "+
		"New messages wait in the levels. To restore the missing objects, run %s.",
		missing, commandline.Complete("`ladder declare`", l))}
}

// hasOrphanedHolding reports whether only the ladder's holding queues are left, and at least one of
// them has messages or an unknown length.
func (d *diagnosis) hasOrphanedHolding() bool {
	return d.isLadderMissing() && slices.ContainsFunc(d.snapshot.Holding.Queues, func(name string) bool {
		n := d.snapshot.Queue[name].Messages
		return n == nil || *n > 0
	})
}

// checkOrphanedHolding reports ladders that were removed except for their holding queues. It checks
// the inspected ladder and other ladders with the same name. The suggested commands therefore carry
// the flags that select the affected ladder.
func (d *diagnosis) checkOrphanedHolding() {
	add := func(l *ladder.Ladder) {
		content := "It may hold messages"
		if n := d.snapshot.HeldMessages(l); n > 0 {
			content = describeCount(n)
		}
		d.add(Error, HoldingOrphaned, phrase.Ladder(l.String()),
			"It was removed except for its holding queues. "+content+" that cannot be delivered.",
			commandline.CompleteExplicitly("Run `ladder declare`, and `ladder bind` for each destination. Then run `ladder parking replay` for messages that were parked in the meantime.", l))
	}
	if d.hasOrphanedHolding() {
		add(d.ladder)
	}
	for _, sibling := range d.snapshot.Ladders.Siblings {
		if sibling.Orphan && d.snapshot.HeldMessages(sibling.Ladder) > 0 {
			add(sibling.Ladder)
		}
	}
}
