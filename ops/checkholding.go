package ops

import (
	"fmt"
	"slices"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/commandline"
	"github.com/rabbitladder/ladder/internal/management"
)

// presentHolding returns the holding objects that the management API showed. Missing ones are no
// fault, because publishers then use the levels.
func (s *snapshot) presentHolding(l *ladder.Ladder) ladder.Topology {
	t := holdingPart(l)
	t.Exchanges = slices.DeleteFunc(t.Exchanges, func(e ladder.Exchange) bool { return s.exchange[e.Name].Name == "" })
	t.Queues = slices.DeleteFunc(t.Queues, func(q ladder.Queue) bool { return s.queue[q.Name].Name == "" })
	t.Bindings = slices.DeleteFunc(t.Bindings, func(want ladder.Binding) bool {
		return !slices.ContainsFunc(s.bindings[want.Source], func(b management.Binding) bool { return bindingOf(b) == want })
	})
	return t
}

// holdingNotes returns a note if only some of the holding queues can be used.
func holdingNotes(l *ladder.Ladder, s *snapshot) []string {
	missing := len(l.HoldingQueues()) - len(s.presentHolding(l).Bindings)
	if !s.managed || len(s.holding) == 0 || missing == 0 {
		return nil
	}
	return []string{fmt.Sprintf("Publishers cannot reach %d of the holding queues: a queue, an exchange or a binding is missing. "+
		"New messages wait in the levels until it is declared again.", missing)}
}

// checkHolding finds holding queues whose messages do not reach their destinations on time.
func (d *diagnosis) checkHolding() {
	for _, name := range d.snapshot.holding {
		object := "queue " + name
		if n := d.snapshot.maybeStuck[name]; !d.checkDeadLetters(name, "queue") && n > 0 {
			d.add(Warning, DeadLettersStuck, object, messages(n)+" past their time, and their number did not fall during this inspection.",
				"Inspect again: the broker may only be busy. If they stay, a destination's queue rejects them or has no majority. Resolve the other findings first.")
		}
		if slices.Contains(d.snapshot.blocked, name) {
			d.add(Error, HoldingBlocked, object,
				messages(d.snapshot.ready[name])+" in the state ready, and none left during this inspection. The first one has not expired, and makes those behind it late.",
				"Run `ladder realign`. Then check the clocks of the publishers and the broker. A publish that stalled on its way has the same effect.")
		}
		if d.snapshot.consumed[name] {
			d.add(Error, HoldingConsumed, object, "It has a consumer, which takes messages when they are due. They do not reach their destinations.",
				"Stop the consumer, unless it is a running command of ladder. The management UI shows its connection.")
		}
	}
}

// isOrphaned tells whether the ladder is missing, except for holding queues that may have messages.
func (d *diagnosis) isOrphaned() bool {
	return d.isMissing() && slices.ContainsFunc(d.snapshot.holding, func(name string) bool {
		n := d.snapshot.queue[name].Messages
		return n == nil || *n > 0
	})
}

// checkOrphans reports this ladder and its siblings if only their holding queues are left. The
// commands in its remedies already have the flags of the ladder to repair.
func (d *diagnosis) checkOrphans() {
	add := func(l *ladder.Ladder) {
		content := "It may hold messages"
		if n := d.snapshot.heldBy(l); n > 0 {
			content = messages(n)
		}
		d.add(Error, HoldingOrphaned, "ladder "+l.String(),
			"It was removed except for its holding queues, probably by an older version of ladder. "+content+" that cannot be delivered.",
			commandline.Complete("Run `ladder declare`, and `ladder bind` for each destination. Then run `ladder parking replay` for messages that were parked in the meantime.", l))
	}
	if d.isOrphaned() {
		add(d.ladder)
	}
	for _, sibling := range d.snapshot.siblings {
		if !sibling.Parking.Exists {
			add(sibling.Ladder)
		}
	}
}

// checkHoldingPolicy checks what a policy does to the holding queues and their exchanges.
func (d *diagnosis) checkHoldingPolicy(p policy) {
	var queues, exchanges []string
	for _, name := range d.ladder.HoldingQueues() {
		if q, ok := d.snapshot.queue[name]; ok && d.snapshot.acts(p, q) {
			queues = append(queues, name)
		}
		if _, ok := d.snapshot.exchange[name]; ok && d.snapshot.actsOnExchange(p, name) {
			exchanges = append(exchanges, name)
		}
	}
	harms := func(names []string, key string, severity Severity, code Code, effect string) {
		if value, ok := p.Definition[key]; ok && len(names) > 0 {
			d.add(severity, code, p.String(), fmt.Sprintf("It applies to %s. Its %s is %s. %s", some(names), key, plain(value), effect), changePolicy)
		}
	}
	harms(queues, "message-ttl", Warning, PolicyTTL, "Messages are early if their publisher's clock is behind.")
	harms(queues, "expires", Error, PolicyExpires, "It deletes holding queues with all their messages, because they never have a consumer.")
	for _, key := range []string{"max-length", "max-length-bytes"} {
		harms(queues, key, Warning, PolicyMaxLength, "A full holding queue rejects messages, which then wait in the levels.")
	}
	if p.Definition["overflow"] != "reject-publish" {
		harms(queues, "overflow", Error, PolicyOverflow, "This turns at-least-once dead-lettering off, so messages can be lost. With a length limit, a full holding queue hangs.")
	}
	harms(queues, "dead-letter-routing-key", Error, PolicyDeadLetter, "It replaces the routing key of each due message, which then misses its destination.")
	if limitsReturns(p.Definition["delivery-limit"]) {
		harms(queues, "delivery-limit", Warning, PolicyDeliveryLimit, "A ready message that is read and put back more often can leave early.")
	}
	harms(exchanges, alternateExchange, Warning, PolicyAlternateExchange, "If a holding queue is missing, its messages go there instead of to the levels.")
}
