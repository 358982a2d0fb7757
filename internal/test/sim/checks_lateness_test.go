package sim_test

import (
	"slices"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/wire"
)

// This file checks the lateness that an Observer gets. The fake broker's levels are punctual, so a
// delay with its slack ends when the message reaches the work queue. The true lateness is the time
// from then until the handler starts.

// timingTolerance covers the ladder's unit, and the whole seconds of Timestamp and x-death.
const timingTolerance = 5 * time.Second

// A wait describes the time from the end of a message's delay to its next call.
type wait struct {
	// began is when the message reached the work queue, or zero while it is on its way. A deferral
	// for a busy key keeps the time.
	began time.Time
	// excused is set if a deferral may have been for a held-back key, a key's limit or a pause.
	excused bool
	// hiddenSlack is set if the consumer may be unable to see the slack of the delay.
	hiddenSlack bool
}

// A callID has all that a HandleEvent tells about its call. Several calls can have the same ID.
type callID struct {
	consumer  *client
	messageID string
	attempt   int
	notBefore int64 // in milliseconds
	duration  time.Duration
}

// A call is a call of the handler, with the bounds of its true lateness.
type call struct {
	id          callID
	delivery    *delivery
	started     time.Time
	ended       time.Time // zero while it runs
	least, most time.Duration
}

func (c call) allows(lateness time.Duration) bool {
	return c.least-timingTolerance <= lateness && lateness <= c.most+timingTolerance
}

// brokerIsPunctual reports whether only slack and rounding make messages reach their queue late.
func (s *scenario) brokerIsPunctual() bool {
	return !s.has(brokerEvents...) && s.confirmDelay == promptly
}

func (c *checker) newCall(consumer *client, d *deliveryState, got *ladder.Delivery) call {
	waited := time.Since(d.wait.began)
	started := call{
		id: callID{
			consumer:  consumer,
			messageID: wire.PublishedID(&got.Delivery),
			attempt:   got.Attempt,
			notBefore: got.NotBefore.UnixMilli(),
		},
		delivery: d.delivery,
		started:  time.Now(),
		least:    waited,
		most:     waited,
	}
	if d.wait.excused {
		started.least = 0
	}
	if d.wait.hiddenSlack || !c.scenario.brokerIsPunctual() {
		started.most = time.Since(d.due)
	}
	return started
}

func (c *checker) callEnded(d *deliveryState) {
	d.call.ended = time.Now()
	id := d.call.id
	id.duration = time.Since(d.call.started)
	c.calls[id] = append(c.calls[id], d.call)
}

// delayedAgain begins the wait for the next call. A retry keeps the first Timestamp, so a replica
// can't see the slack that a replica with another Config.Slack has added.
func (c *checker) delayedAgain(d *deliveryState) {
	d.wait = wait{hiddenSlack: c.scenario.slackDiffers()}
}

func isDeferred(m message) bool { return m.header.headers[wire.HeaderDeferred] != nil }

// copied notes why the copy of a delivery waits in the ladder.
func (c *checker) copied(d *deliveryState, stored message) {
	if !c.scenario.hasKeys() {
		return
	}
	k := c.key(d.consumer, d.key)
	isHeld := !k.heldSince.IsZero()
	wasHeld := !k.releasedAt.Before(d.sent)
	deferred := isDeferred(stored)
	// After a limit is lifted, a message still waits behind those that arrived before.
	wasLimited := d.limit.isSet() || c.scenario.firstLimits[d.key].isSet()
	if deferred && (isHeld || wasHeld || wasLimited || c.scenario.has(pause)) {
		d.wait.excused = true
	}
	// A message also stays deferred if it is set aside without its key, or moved to the end of its
	// queue with the same due time.
	isMoved := stored.header.headers[ladder.HeaderNotBefore] == d.header.headers[ladder.HeaderNotBefore]
	deferredAnew := deferred && d.keyWasCalled && !isMoved
	if deferredAnew && isHeld && k.heldSince.Before(d.sent) {
		d.wait.began = time.Time{} // the wait so far must not count
	}
}

func (c *checker) checkLateness(consumer *client, e ladder.HandleEvent) {
	if e.Err != nil && e.Duration == 0 {
		return // the message may have failed without a call
	}
	calls := c.calls[callID{
		consumer:  consumer,
		messageID: e.MessageID,
		attempt:   e.Attempt,
		notBefore: e.NotBefore.UnixMilli(),
		duration:  e.Duration,
	}]
	if len(calls) == 0 {
		c.history.failf("%s reports a call for the ID %s that did not happen", consumer.name, e.MessageID)
		return
	}
	if !slices.ContainsFunc(calls, func(c call) bool { return c.allows(e.Lateness) }) {
		last := calls[len(calls)-1]
		c.history.failf("%v was %v to %v late, but the reported lateness is %v", last.delivery, last.least, last.most, e.Lateness)
	}
}
