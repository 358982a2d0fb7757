package sim_test

import (
	"slices"
	"time"
)

// This file has the invariants for ConsumerConfig.KeyLimit. An answer applies to the messages that
// arrive from then on, so a limit counts only the calls whose own limit was at least as strict.

// joinTime is how long the other consumers may take to learn of a new one.
const joinTime = 3 * time.Second

// fastHandler is so short that a key waits only for its rate.
const fastHandler = 20 * time.Millisecond

// A join is a consumer's subscription to the roster queue.
type join struct {
	consumer *client
	at       time.Time
}

// checkLimits checks a delivery whose handler starts.
func (c *checker) checkLimits(d *deliveryState) {
	c.keyCalls[d.key] = append(c.keyCalls[d.key], d)
	if d.limit.interval > 0 {
		c.checkKeyRate(d)
	}
	if d.limit.concurrency > 0 {
		c.checkKeyConcurrency(d)
	}
	c.checkWaitBesideLimits(d)
}

// checkKeyRate checks each period that ends now, from rateWindow up. Only the consumers that have
// called the key in a period may be one call ahead.
func (c *checker) checkKeyRate(d *deliveryState) {
	starts := 0
	consumers := map[*client]bool{}
	for _, other := range slices.Backward(c.keyCalls[d.key]) {
		if other.limit.interval < d.limit.interval {
			continue
		}
		starts++
		consumers[other.consumer] = true
		period := max(time.Since(other.call.started), rateWindow)
		if allowed := int(period/d.limit.interval) + len(consumers); starts > allowed {
			c.history.failf("with %v, the key %q has started %d handlers within %v, but may start %d", d, d.key, starts, period, allowed)
		}
	}
}

func (c *checker) checkKeyConcurrency(d *deliveryState) {
	running := 0
	consumers := map[*client]bool{}
	for _, other := range c.keyCalls[d.key] {
		isAsStrict := other.limit.concurrency > 0 && other.limit.concurrency <= d.limit.concurrency
		if isAsStrict && other.call.ended.IsZero() && c.usesShare(other) {
			running++
			consumers[other.consumer] = true
		}
	}
	if allowed := max(d.limit.concurrency, len(consumers)); running > allowed {
		c.history.failf("with %v, the key %q runs %d handlers in all consumers, but may run %d", d, d.key, running, allowed)
	}
}

// usesShare reports whether a running call counts towards its key's concurrency. It does not if it
// has lost its connection, or if it has outlasted the wait of a consumer that it could not know of.
func (c *checker) usesShare(d *deliveryState) bool {
	if d.consumer.dead || d.connection.closed || d.connection.failed {
		return false
	}
	return !slices.ContainsFunc(c.joins, func(j join) bool {
		known := j.at.Add(joinTime)
		return j.consumer != d.consumer && d.call.started.Before(known) && !time.Now().Before(known)
	})
}

// checkWaitBesideLimits checks that the message of a key without a limit has waited only for
// handlers, and not for the limits of other keys.
func (c *checker) checkWaitBesideLimits(d *deliveryState) {
	const patience = time.Second
	s := c.scenario
	onlyHandlersDelay := s.isUndisturbed() && s.brokerIsPunctual() && s.rateInterval == 0
	if !s.hasLimitedKey() || s.isLimited(d.key) || !onlyHandlersDelay {
		return
	}
	if idle := time.Since(d.arrived) - c.handlerTimeSince(d.arrived); idle > patience {
		c.history.failf("%v has no limit, but waited for %v beside limited keys while no handler ran", d, idle)
	}
}

// handlerTimeSince adds up for how long calls have run since a time.
func (c *checker) handlerTimeSince(since time.Time) (busy time.Duration) {
	for _, calls := range c.keyCalls {
		for _, d := range calls {
			until := d.call.ended
			if until.IsZero() {
				until = time.Now()
			}
			busy += max(until.Sub(latest(since, d.call.started)), 0)
		}
	}
	return busy
}

// checkLimitsAreUsed checks that undisturbed and equal consumers work off each key's backlog at
// 90 % of its rate. Their handlers must be fast, or the rate is not what they wait for.
func (c *checker) checkLimitsAreUsed() {
	const usedPart = 0.9
	s := c.scenario
	onlyLimitsDelay := s.isUndisturbed() && s.brokerIsPunctual() && s.rateInterval == 0 && s.handlerTime <= fastHandler
	if !onlyLimitsDelay || len(s.variants) > 0 || s.laterLimits != nil {
		return
	}
	for key, calls := range c.keyCalls {
		interval := s.firstLimits[key].interval
		if interval == 0 {
			continue
		}
		// The backlog is complete when its last message has arrived.
		var from time.Time
		for _, d := range calls {
			from = latest(from, c.messages[d.body].firstArrived)
		}
		backlog := slices.DeleteFunc(slices.Clone(calls), func(d *deliveryState) bool { return d.call.started.Before(from) })
		if len(backlog) <= s.replicas {
			continue
		}
		// The last messages can meet a consumer that has just used its share, and each such miss costs
		// a unit of the ladder.
		backlog = backlog[:len(backlog)-s.replicas]
		took := backlog[len(backlog)-1].call.started.Sub(from)
		ideal := time.Duration(len(backlog)) * interval
		lastRound := time.Duration(s.replicas)*interval + time.Second
		if usedPart*(took-joinTime-lastRound).Seconds() > ideal.Seconds() {
			c.history.failf("the key %q took %v for a backlog of %v", key, took, ideal)
		}
	}
}
