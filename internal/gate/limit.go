package gate

import (
	"cmp"
	"time"
)

// A customer key can have a limit of its own, of which each consumer uses its share. This file
// decides when the limit lets a message start, and for how long the key's backlog is deferred.

// A Limit restricts one key, across all consumers. A field that is zero sets no limit.
type Limit struct {
	Interval    time.Duration // between two starts
	Concurrency int
}

const (
	// forgetInterval is how often the gate looks for limited keys that are idle.
	forgetInterval = 10 * time.Second
	// maxLimitDeferral keeps the deferrals of a backlog of many hours few. A limit that is raised
	// can go unused for this long, because a deferred message cannot be called back.
	maxLimitDeferral = time.Hour

	// A deferred message returns to any consumer, which may have just started another of that key.
	// Messages therefore return several times as fast as they can start, and the rest is deferred
	// again. A slow key needs the most, because its messages can't wait in a consumer for their turn.
	minOversupply = 2
	maxOversupply = 12
)

// returnInterval returns how often a message of each limited key should return to this consumer,
// within the bounds of the oversupply.
func (s *Scheduler[T]) returnInterval() time.Duration {
	if s.capacity == 0 { // only a message whose turn is near can stay
		return time.Second / 8
	}
	return time.Second / 2
}

// A turn says how soon a key's limit lets this consumer start its messages. The zero value stands
// for a key without a limit.
type turn struct {
	wait time.Duration // until the next start; an estimate, unless the key waits for its rate
	gap  time.Duration // between the following starts, while the calls take as long as now
	// interval is the usual gap, or 0 if there is no telling.
	interval time.Duration
}

// ofLast returns how long the last of n messages waits.
func (t turn) ofLast(n int) time.Duration {
	return t.wait + time.Duration(n-1)*min(t.gap, maxWaitStep)
}

// turnOf returns a key's turn under a limit. g.mu must be locked.
func (g *Gate) turnOf(k *keyState, limit Limit, now time.Time) turn {
	if limit == (Limit{}) {
		return turn{}
	}
	g.advance(now)
	g.rememberLimit(k, limit, now)
	byRate := g.turnByRate(k, now)
	byConcurrency := g.turnByConcurrency(k, now)
	t := turn{
		wait:     max(byRate.wait, byConcurrency.wait),
		gap:      max(byRate.gap, byConcurrency.gap),
		interval: max(byRate.interval, byConcurrency.interval),
	}
	if t.wait > 0 {
		t.wait += g.share.untilCounted(now)
	}
	return t
}

func (g *Gate) turnByRate(k *keyState, now time.Time) turn {
	interval := g.share.timeToEarn(k.limit.Interval)
	t := turn{gap: interval, interval: interval}
	if debt := k.rateDebt(&g.share); debt > 0 {
		t.wait = g.share.timeToEarn(debt)
		if !g.share.isKnown(now) { // the debt does not shrink before the next count
			t.wait = max(t.wait, recheckInterval)
		}
	}
	return t
}

func (g *Gate) turnByConcurrency(k *keyState, now time.Time) (t turn) {
	if k.limit.Concurrency == 0 {
		return t
	}
	handlers := g.share.handlers(k.limit.Concurrency, now)
	sideBySide := time.Duration(max(handlers, 1))
	callTime := cmp.Or(k.callTime, assumedCallTime)
	switch {
	case k.stalled(now):
		callTime = max(callTime, now.Sub(k.progressAt))
	case !k.hung:
		t.interval = k.callTime / sideBySide
	}
	t.gap = callTime / sideBySide
	if k.running >= handlers {
		t.wait = max(t.gap, recheckInterval)
	}
	return t
}

func (k *keyState) rateDebt(s *share) time.Duration { return k.rate.debt(s, k.limit.Interval) }

// rememberLimit keeps a key in the table until forgetIdleKeys finds it idle.
func (g *Gate) rememberLimit(k *keyState, limit Limit, now time.Time) {
	limit.Interval = g.share.withSlack(limit.Interval)
	k.limit = limit
	g.keysUsedAt = now
	g.signalUse()
	if g.limitedKeys[k] {
		return
	}
	if g.limitedKeys == nil {
		g.limitedKeys = map[*keyState]bool{}
		g.forgetTimer = time.AfterFunc(forgetInterval, g.forgetIdleKeys)
	}
	g.limitedKeys[k] = true
	g.keys.byName[k.name] = k
	g.keys.refresh(k)
}

// forgetIdleKeys drops the limits of the keys that have no running handler, no debt and no deferred
// message. Unlike other keys, these are never dropped to save memory, which would break their rate.
func (g *Gate) forgetIdleKeys() {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	g.advance(now)
	for k := range g.limitedKeys {
		usesLadder := now.Sub(k.deferredUntil) <= minSpread
		if k.running > 0 || k.rateDebt(&g.share) > 0 || usesLadder {
			continue
		}
		delete(g.limitedKeys, k)
		k.limit = Limit{}
		k.forgetDeferrals()
		g.keys.refresh(k)
	}
	switch {
	case len(g.limitedKeys) == 0:
		g.limitedKeys = nil
	case !g.stopped:
		g.forgetTimer.Reset(forgetInterval)
	}
}

// startUnderLimit records that a handler starts for a key with a limit. It reports whether that
// has used the key's rate. Call it before keyTable.start. g.mu must be locked.
func (g *Gate) startUnderLimit(k *keyState, t turn, now time.Time) (usedRate bool) {
	// Deferred messages would have kept the key busy, so they were deleted or became too old.
	wasIdle := k.running == 0 && now.Sub(k.progressAt)-minSpread > 2*min(t.gap, maxWaitStep)
	if wasIdle {
		k.forgetDeferrals()
	}
	if k.limit.Interval == 0 {
		return false
	}
	k.rate.charge(&g.share, k.limit.Interval)
	return true
}

// RunsLimitedHandlers reports whether a handler is running for a key that has a limit on them.
func (g *Gate) RunsLimitedHandlers() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for k := range g.limitedKeys {
		if k.running > 0 && k.limit.Concurrency > 0 {
			return true
		}
	}
	return false
}

// deferToTurn returns how long a message waits in the ladder for its key's limit. Each consumer
// lets the messages that it defers return in step with its own share, so that all consumers
// together need no common schedule. g.mu must be locked.
func (g *Gate) deferToTurn(k *keyState, t turn, returnInterval time.Duration, now time.Time) time.Duration {
	age, backoff := g.countDeferral(k, now)
	longest := min(lookahead(age, backoff), maxLimitDeferral, g.config.Horizon)
	spacing := t.interval / minOversupply
	soleConsumer := g.share.consumers == 1
	deferralsAreScarce := backoff > time.Second
	if !soleConsumer && !deferralsAreScarce {
		spacing = min(spacing, max(returnInterval, t.interval/maxOversupply))
	}
	soonest := spacing
	if soleConsumer && t.wait > 0 { // the message returns to this consumer, so its first chance is known
		soonest = t.wait
	}
	delay := max(k.scheduledUntil.Add(spacing).Sub(now), soonest)
	if delay > longest { // the message is scheduled again when it returns
		return k.recordDeferral(now, g.jitter(longest))
	}
	k.scheduledUntil = now.Add(delay)
	return k.recordDeferral(now, delay)
}
