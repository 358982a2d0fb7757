package gate

import "time"

// To defer a message is to let it wait in the ladder, without an attempt, because its customer key
// is held back or busy. This file decides how many messages may be deferred, and for how long.

const (
	// A consumer may defer deferralBurst messages at once, and then one per deferralInterval.
	deferralBurst, deferralInterval = 10_000, 4 * time.Millisecond

	maxDeferral  = 5*time.Minute - time.Second // the second is for rounding up to the ladder's unit
	minSpread    = 4 * time.Second             // over which messages return if a key's speed stays unknown
	minLookahead = 30 * time.Second            // how far ahead the messages of a new backlog are scheduled
)

// A deferralLimiter is a token bucket for deferrals. Its zero value is full.
type deferralLimiter struct{ fullAt time.Time }

func (l *deferralLimiter) debt(now time.Time) time.Duration { return max(l.fullAt.Sub(now), 0) }

func (l *deferralLimiter) waitTime(now time.Time) time.Duration {
	return max(l.debt(now)-(deferralBurst-1)*deferralInterval, 0)
}

// backoff returns how much longer deferrals should last so that the bucket does not run empty,
// which would delay all keys. The result is negligible until a good part of the burst is used.
func (l *deferralLimiter) backoff(now time.Time) time.Duration {
	used := min(float64(l.debt(now))/float64(deferralBurst*deferralInterval), 1)
	return time.Duration(used * used * used * float64(maxDeferral))
}

// chooseDeferral returns how long a message of this key waits in the ladder. The key's messages
// return one interval apart, or at random times if the interval is 0. g.mu must be locked.
func (g *Gate) chooseDeferral(k *keyState, interval time.Duration, now time.Time) time.Duration {
	if now.Sub(k.deferredUntil) > minSpread {
		k.deferredSince = now
	}
	g.deferrals.fullAt = now.Add(g.deferrals.debt(now) + deferralInterval)
	age, backoff, longest := now.Sub(k.deferredSince), g.deferrals.backoff(now), min(maxDeferral, g.config.Horizon)
	var untilProbe, spread time.Duration
	if interval == 0 {
		interval, spread, age = 2*deferralInterval, max(min(minSpread, 4*age), backoff), min(age, now.Sub(k.progressAt))
	}
	if b := &k.breaker; b.tripped() {
		age, untilProbe = now.Sub(b.trippedAt), max(b.nextProbeAt.Sub(now), 0)
		if spread = max(spread, minSpread, age/4); untilProbe < longest {
			longest -= untilProbe
		}
	}
	// The age of the trouble limits the delay, because a deferred message cannot be called back.
	longest = min(longest, minLookahead+age+min(backoff, minLookahead/2+age))
	delay := max(k.scheduledUntil.Sub(now.Add(untilProbe)), 0) + interval
	if delay > longest {
		delay = g.jitter(longest) // the message is scheduled again when it returns
	} else {
		k.scheduledUntil = now.Add(untilProbe + delay)
	}
	delay = untilProbe + max(delay, g.jitter(min(spread, longest)))
	k.deferredAt, k.deferredUntil = now, now.Add(max(delay, k.deferredUntil.Sub(now)))
	return delay
}

// jitter returns a random duration from d/2 to d.
func (g *Gate) jitter(d time.Duration) time.Duration { return d - g.randomBelow(d/2+1) }
