package sim_test

import (
	"cmp"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/wire"
)

// This file has the invariants for crashes and delivery counts.

const (
	// defaultDeliveryLimit stands for RabbitMQ's default, or for a policy that no consumer sees.
	defaultDeliveryLimit = 20
	maxCrashes           = 10  // that a single killer can cause
	maxOrderedCrashes    = 17  // the same at a single active consumer
	endlessCrashes       = 200 // in any scenario
	firstSuspectCount    = 5   // a message with this count can lose its place
	// replaceTime is enough for a consumer to replace a suspect by a copy, if the broker is punctual.
	replaceTime = time.Second
)

// A crash is the end of a process by a killer.
type crash struct {
	killer *deliveryState
	at     time.Time
}

// mayHaveSuspects reports whether messages can reach a count at which consumers set them aside.
func (s *scenario) mayHaveSuspects() bool {
	return s.deliveryLimit > 0 || s.killers > 0 || s.initialCount+s.explainedCount() >= firstSuspectCount
}

// explainedCount returns how often the events can raise a delivery count.
//
// Holding back and a rate limit must not raise it. A stop or a pause may raise it once per
// consumer. So may hanging writes, because an idle consumer then leaves its node.
func (s *scenario) explainedCount() int {
	count := s.count(networkCut, brokerRestart, kill) + s.count(takeBackEvents...)
	count += (s.count(stopEvents...) + s.count(pause, writesHang)) * s.replicas
	if s.shutdownTimeout > 0 { // at the timeout, a message can pass through two closing subscriptions
		count += s.count(stopEvents...)
	}
	return count
}

// hasOnlyKillers reports whether nothing but messages interrupts the consumers.
func (s *scenario) hasOnlyKillers() bool {
	return s.killers > 0 && len(s.events) == 0 && s.initialCount == 0 && s.brokerIsPunctual()
}

// hasOnlyOneKiller reports whether nothing but a single message interrupts the consumers.
func (s *scenario) hasOnlyOneKiller() bool { return s.killers == 1 && s.hasOnlyKillers() }

// killing notes that the handler of a delivery is about to end its process.
func (c *checker) killing(process *client, number uint64) {
	if !process.dead {
		c.crashOf[process] = crash{killer: c.deliveries[number], at: time.Now()}
	}
}

func (c *checker) died(process *client) {
	c.crashes++
	c.running[process] = 0
	for _, m := range c.messages {
		m.mayRepeat = true
	}
	if c.crashesNeverEnd() {
		c.history.failf("the killers have caused %d crashes", c.crashes)
	}
	s := c.scenario
	mayLoseCount := s.version == oldVersion && s.rateInterval > 0 // by going to the end of its queue
	allowed := maxCrashes
	if s.singleActive {
		allowed = maxOrderedCrashes
	}
	if s.hasOnlyOneKiller() && !mayLoseCount && c.crashes > allowed {
		c.history.failf("a single killer has caused %d crashes", c.crashes)
	}
}

// crashesNeverEnd reports whether the killers must be disarmed, or the run would take minutes.
func (c *checker) crashesNeverEnd() bool { return c.crashes >= endlessCrashes }

// checkCount checks a message that has gone back into its queue.
func (c *checker) checkCount(d *delivery) {
	s := c.scenario
	if explained := s.initialCount + s.explainedCount() + c.crashes; d.deliveryCount > explained {
		c.history.failf("%v has a delivery count of %d, but the events explain only %d", d, d.deliveryCount, explained)
	}
	takesCopies := !s.has(nacks, alarm, writesHang, routesFlap, failedQueueFull, failedQueueDelete) && s.confirmDelay == promptly
	// A passive consumer can't see a low limit, and a few dying processes in a row can exceed it.
	limitIsTooLow := s.deliveryLimit > 0 && (s.passive || s.dyingTime > 0)
	if takesCopies && !limitIsTooLow && d.deliveryCount > cmp.Or(s.deliveryLimit, defaultDeliveryLimit) {
		c.lostOrEarlyf("%v has exceeded the delivery limit", d)
	}
}

// failedAsKiller reports whether a copy is meant for the failed queue because of crashes.
func failedAsKiller(m message) bool {
	reason, _ := m.header.headers[ladder.HeaderFailureReason].(string)
	return strings.Contains(reason, "seems to kill the process")
}

// checkKiller checks a message that has reached the failed queue because of crashes.
func (c *checker) checkKiller(m message) {
	s := c.scenario
	name := m.body
	// A stop that times out is like a kill. And under a low limit, the broker would have deleted a
	// message after a few cuts.
	looksLikeCrash := s.mayDie() || s.shutdownTimeout > 0 || s.deliveryLimit > 0
	switch {
	case s.planned(name).kills:
	case s.hasOnlyOneKiller():
		c.history.failf("%s has failed as the neighbour of a killer", name)
	case !looksLikeCrash:
		c.history.failf("%s has failed as a killer, although no process has died", name)
	case s.hasOnlyKillers():
		c.checkBystander(c.original(m))
	}
}

// checkBystander checks the delivery of a good message that has failed among several killers.
// docs/guarantees.md allows that only if the last crash has met the message before it could run.
func (c *checker) checkBystander(failed *deliveryState) {
	d := failed.previous
	for d != nil && !d.wasInterruptedByCrash() {
		d = d.previous
	}
	if d == nil {
		c.history.failf("%v has failed as a killer, although no process has died with it", failed)
		return
	}
	last := c.crashOf[d.consumer]
	wasDying := last.at.Sub(d.sent) < replaceTime
	wasRunning := last.killer.call.started.Sub(d.sent) < replaceTime
	waitedForHandler := wasRunning && !last.killer.wasInterruptedSuspect
	if !wasDying && !waitedForHandler {
		c.history.failf("%v has failed for the crash that %v has caused", d, last.killer)
	}
}

func (d *deliveryState) wasInterruptedByCrash() bool {
	return d.consumer.dead && !d.requeuedAt.IsZero()
}

// isInterruptedSuspect reports whether a message must run alone. A requeue changes the result.
func (m *queued) isInterruptedSuspect() bool {
	wasInterrupted := m.deliveryCount > 0 || m.header.headers[wire.HeaderInterruptions] != nil
	return wasInterrupted && m.header.headers[wire.HeaderSuspect] != nil
}

// mayBeReturnedAs reports whether a copy may stand for a requeue. A shutdown ignores the error of a
// handler that it has interrupted, and returns a suspect to its queue by a copy.
func (d *deliveryState) mayBeReturnedAs(m message) bool {
	wasSuspect := d.header.headers[wire.HeaderSuspect] != nil
	isCleared := m.header.headers[wire.HeaderSuspect] == nil
	failedAgain := m.header.headers[ladder.HeaderFailureLast] != d.header.headers[ladder.HeaderFailureLast]
	return d.consumer.stopping && wasSuspect && isCleared && !failedAgain
}

// checkKeepsItsPlace checks a message that was replaced by a copy without a call.
func (c *checker) checkKeepsItsPlace(d *deliveryState) {
	s := c.scenario
	if c.isOrdered(d) && s.hasOnlyOneKiller() && len(s.variants) == 0 && !s.planned(d.body).kills && !c.outlives(d.body, 0) {
		c.history.failf("%v has lost its place behind a killer", d)
	}
}
