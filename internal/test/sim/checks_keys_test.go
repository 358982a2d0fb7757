package sim_test

import (
	"slices"
	"time"

	"github.com/rabbitladder/ladder"
)

// This file has the invariants for consumers with keys. The checker learns of the steps of one
// instant in any order, so a hold restricts only the calls that start at a later instant.

const firstProbeInterval, lastProbeInterval = time.Second, 30 * time.Second

// After probePatience, a further probe may start.
const probePatience = time.Minute

type consumerKey struct {
	consumer *client
	key      string
}

// A keyState describes a key in one run of a consumer.
type keyState struct {
	running                    int
	availableAt, unavailableAt time.Time // the latest results
	succeededAt                time.Time
	waits                      []keyWait

	heldSince     time.Time      // zero without a hold
	releasedAt    time.Time      // the end of the latest hold
	probe         *deliveryState // the running one, or nil
	probeInterval time.Duration
}

// A keyWait is a time in which a key must not be called.
type keyWait struct {
	from   time.Time
	length time.Duration
	cause  *deliveryState // nil at the beginning of a hold
}

func (w keyWait) active() bool {
	if d := w.cause; d != nil && !d.requeuedAt.IsZero() && !d.requeuedAt.After(w.from) {
		return false // a consumer ignores the result of a call that has lost its channel
	}
	return isPast(w.from) && time.Since(w.from) < w.length
}

func isPast(t time.Time) bool { return time.Since(t) > 0 }

// held is false in the instant in which a hold begins or may end.
func (k *keyState) held() bool {
	return !k.heldSince.IsZero() && isPast(k.heldSince) && isPast(k.availableAt)
}

func (c *checker) key(consumer *client, key string) *keyState {
	id := consumerKey{consumer, key}
	if c.keys[id] == nil {
		c.keys[id] = new(keyState)
	}
	return c.keys[id]
}

// keyShare returns how many of a consumer's handlers one key may use.
func keyShare(concurrency int) int { return max(concurrency*9/10, 1) }

func (c *checker) keyPanicked(number uint64) { c.deliveries[number].keyPanic = time.Now() }

func (c *checker) keyCallStarted(consumer *client, d *deliveryState) {
	k := c.key(consumer, d.key)
	k.running, d.keyState = k.running+1, k
	if k.running > keyShare(c.scenario.variantOf(consumer).concurrency) {
		c.history.failf("the key %q runs %d handlers at once in %s", d.key, k.running, consumer.name)
	}
	if !d.keyPanic.IsZero() {
		c.history.failf("%v reached a handler, although the key function had panicked", d)
	}
	if slices.ContainsFunc(k.waits, keyWait.active) {
		c.history.failf("%v reached a handler before the probe time of its key", d)
	}
	if k.held() {
		c.probeStarted(consumer, k, d)
	}
	c.checkLimits(d)
	c.checkIdleTime(d)
	c.checkHealthyWait(d)
}

func (c *checker) probeStarted(consumer *client, k *keyState, d *deliveryState) {
	if k.probe != nil && time.Since(k.probe.call.started) < probePatience {
		c.history.failf("%v reached a handler while %v probed its key", d, k.probe)
	}
	k.probe = d
	running := 0
	for id, other := range c.keys {
		if id.consumer == consumer && other.held() {
			running += other.running
		}
	}
	if running > max(c.scenario.variantOf(consumer).concurrency/2, 1) {
		c.history.failf("with the probe %v, held keys run %d handlers at once", d, running)
	}
}

func (c *checker) keyCallEnded(consumer *client, d *deliveryState, r result, wait time.Duration) {
	k := c.key(consumer, d.key)
	k.running--
	probed := k.probe == d
	if probed {
		k.probe = nil
	}
	if r == resultSuccess {
		k.succeededAt = time.Now()
	}
	if r != resultUnavailable {
		k.availableAt = time.Now()
		return
	}
	if probed && d.requeuedAt.IsZero() { // see keyWait.active
		d.unavailable = 0 // a failed probe uses no attempt
		k.probeInterval = min(2*k.probeInterval, lastProbeInterval)
		wait = max(wait, k.probeInterval)
	}
	k.unavailableAt, k.waits = time.Now(), append(k.waits, keyWait{time.Now(), wait, d})
}

// checkSpared checks that Unavailable uses a further attempt of a message only if a call for its key
// has succeeded in its consumer since the message's last failure.
func (c *checker) checkSpared(d *deliveryState, stored message) {
	last, failedBefore := d.header.headers[ladder.HeaderFailureLast].(int64)
	counted := stored.header.headers[ladder.HeaderFailureLast] != last && !failedBeforeDeadline(stored)
	if failedBefore && counted && d.unavailable != 0 && d.keyState != nil && d.keyState.succeededAt.UnixMilli() < last {
		c.history.failf("%v used another attempt in one outage of its key", d)
	}
}

func (c *checker) holdBegan(consumer *client, e ladder.HoldBackEvent) {
	k := c.key(consumer, e.Key)
	switch {
	case !k.heldSince.IsZero():
		c.history.failf("%s began to hold the key %q twice", consumer.name, e.Key)
	case isPast(k.unavailableAt):
		c.history.failf("%s holds the key %q, which has not just failed", consumer.name, e.Key)
	}
	k.heldSince, k.probeInterval = time.Now(), firstProbeInterval
	if wait, _ := ladder.AsUnavailable(e.Err); wait == 0 {
		k.waits = append(k.waits, keyWait{from: time.Now(), length: firstProbeInterval})
	}
}

func (c *checker) holdEnded(consumer *client, e ladder.HoldBackEvent) {
	const idleTimeout = 15 * time.Minute
	k := c.key(consumer, e.Key)
	switch {
	case e.Duration != time.Since(k.heldSince):
		c.history.failf("%s ended a hold of the key %q that did not begin %v ago", consumer.name, e.Key, e.Duration)
	case isPast(k.availableAt) && !consumer.stopping && time.Since(k.unavailableAt) < idleTimeout:
		c.history.failf("%s released the key %q without a reason", consumer.name, e.Key)
	}
	k.heldSince = time.Time{}
	k.releasedAt = time.Now()
}

func (c *checker) consumerStopped(consumer *client) {
	for id, k := range c.keys {
		if id.consumer == consumer && !k.heldSince.IsZero() {
			c.history.failf("%s stopped without ending its hold of the key %q", consumer.name, id.key)
		}
	}
}

// checkStaysSubscribed checks that a key's hold is not the reason for a cancel.
func (c *checker) checkStaysSubscribed(ch *channel) {
	s := c.scenario
	copiesMayStall := s.mayHaveSuspects() && !s.brokerIsPunctual()
	if s.hasKeys() && s.rateInterval == 0 && !s.has(pause) && !copiesMayStall {
		c.history.failf("%v left its queue without a pause or a rate limit", ch)
	}
}

// checkIdleTime checks that a message has not waited in its queue while all handlers were free and
// the rate limit allowed a call. That happens if deferrals use the rate, or stall a subscription.
func (c *checker) checkIdleTime(d *deliveryState) {
	s := c.scenario
	// With a slow broker, a consumer that runs no handler can be busy with deferrals.
	if s.has(pause) || s.has(stopEvents...) || s.has(brokerEvents...) || s.confirmDelay > promptly || s.mayHaveSuspects() {
		return
	}
	if s.isLimited(d.key) {
		return // checkLimitsAreUsed checks such a key
	}
	for _, n := range c.running {
		if n > 0 {
			return
		}
	}
	limit := time.Second
	if s.rateInterval > 0 {
		limit = 5 * time.Second // replicas must count each other before they use the rate
	}
	idle := min(time.Since(d.arrived), time.Since(c.lastEnd), time.Since(c.lastStart())-s.rateInterval*time.Duration(s.replicas))
	if idle > limit {
		c.history.failf("%v waited for %v while the consumers were idle", d, idle)
	}
}
