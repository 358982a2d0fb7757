package gate

import "time"

// To defer a message is to let it wait in the ladder, without an attempt, because its key is held
// or busy. This file decides how many messages may be deferred, and for how long.

const (
	// A consumer may defer deferralBurst messages at once, and then one per deferralInterval.
	deferralBurst, deferralInterval = 10_000, 4 * time.Millisecond
	// maxDeferral leaves a second for rounding, so that a message returns within five minutes.
	maxDeferral = 5*time.Minute - time.Second
	// minSpread is the shortest period over which the messages of a held key return.
	minSpread = 4 * time.Second
	// minLookahead is how far ahead the messages of a new backlog are scheduled. The key's speed
	// can change, and a message cannot be called back from the ladder.
	minLookahead = 30 * time.Second
)

// A deferralLimiter is a token bucket for deferrals. Its zero value is full.
type deferralLimiter struct{ fullAt time.Time }

func (l *deferralLimiter) debt(now time.Time) time.Duration { return max(l.fullAt.Sub(now), 0) }

func (l *deferralLimiter) waitTime(now time.Time) time.Duration {
	return max(l.debt(now)-(deferralBurst-1)*deferralInterval, 0)
}

func (l *deferralLimiter) charge(now time.Time) {
	l.fullAt = now.Add(l.debt(now) + deferralInterval)
}

// backoff returns how much longer deferrals should last so that the bucket does not run empty,
// which would delay all keys. The result is negligible until a good part of the burst is used.
func (l *deferralLimiter) backoff(now time.Time) time.Duration {
	used := min(float64(l.debt(now))/float64(deferralBurst*deferralInterval), 1)
	return time.Duration(used * used * used * float64(maxDeferral))
}

// chooseDeferral returns how long a message of this key waits in the ladder. g.mu must be locked.
func (g *Gate) chooseDeferral(k *keyState, now time.Time) time.Duration {
	k.deferredAt = now
	g.deferrals.charge(now)
	backoff, longest := g.deferrals.backoff(now), min(maxDeferral, g.config.Horizon)
	if callTime, known := k.expectedCallTime(now); known {
		// The messages return a little faster than the key can handle them. The key then stays
		// busy, and most messages are deferred only once.
		interval := callTime * time.Duration(max(g.keys.usage.backloggedKeys, 1)) / time.Duration(g.keys.concurrency)
		return g.schedule(k, now, max(interval, fastKeyInterval), backoff, longest)
	}
	spread, untilProbe := max(minSpread, backoff), time.Duration(0)
	if b := &k.breaker; b.tripped() {
		spread, untilProbe = max(spread, now.Sub(b.trippedAt)/4), max(b.nextProbeAt.Sub(now), 0)
	}
	if untilProbe < longest {
		longest -= untilProbe
	}
	scheduled := g.schedule(k, now.Add(untilProbe), 2*deferralInterval, backoff, longest)
	return untilProbe + max(scheduled, g.jitter(min(spread, longest)))
}

// schedule returns a positive delay after start, so that the key's messages return one interval
// apart. A message that would wait too long returns earlier, and is then scheduled again.
func (g *Gate) schedule(k *keyState, start time.Time, interval, backoff, longest time.Duration) time.Duration {
	if !k.backlogged(start) {
		k.scheduledFrom, k.scheduledUntil = start, start
	}
	lookahead := min(minLookahead+max(start.Sub(k.scheduledFrom), 0)+backoff, longest)
	delay := k.scheduledUntil.Sub(start) + interval
	if delay > lookahead {
		return g.jitter(lookahead)
	}
	k.scheduledUntil = start.Add(delay)
	return delay
}

// jitter returns a random duration from d/2 to d.
func (g *Gate) jitter(d time.Duration) time.Duration { return d - g.randomBelow(d/2+1) }
