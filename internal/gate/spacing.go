package gate

import "time"

// Each probe uses a permit of the rate limit, so a few held-back keys could use all permits and
// starve the healthy keys. This file decides how far apart a key's probes must be to prevent that.

const (
	// The probes of all held-back keys together use about one permit in permitsPerProbe.
	permitsPerProbe = 4
	// maxProbeGap leaves about a minute of maxDeferral, over which the key's messages can return.
	maxProbeGap = 4 * time.Minute
)

// recordSuccess records that a handler has found its key available. gate.mu must be locked.
func (p Permit) recordSuccess() {
	if p.hasKey() {
		p.gate.keySuccessAt = time.Now()
	}
}

// spaceProbes puts off a key's next probe after a probe has failed. g.mu must be locked.
func (g *Gate) spaceProbes(b *breaker, now time.Time, cause error) {
	gap := g.probeGap(b, now)
	b.spaced = gap > b.probeInterval
	b.delayProbe(now.Add(gap), cause)
}

// probeGap returns the least time from a key's failed probe to its next probe. The result is 0
// without a rate limit.
func (g *Gate) probeGap(b *breaker, now time.Time) time.Duration {
	// A key's own success resets its breaker, so a success after the trip belongs to another key.
	// Without one, all keys may be down, and a gap would only delay their recovery.
	if !g.keySuccessAt.After(b.trippedAt) {
		return 0
	}
	longest := g.longestProbeGap(now.Sub(b.trippedAt))
	interval := min(g.permitInterval(), longest) // a slow rate could overflow the product
	gap := interval * permitsPerProbe * time.Duration(g.holds)
	return min(gap, longest)
}

// longestProbeGap limits the gap of a key that has been held back for the given time. A gap delays
// the key's recovery. A short outage must stay short, and a message that is sent after the outage
// must not become too old.
func (g *Gate) longestProbeGap(outage time.Duration) time.Duration {
	longest := min(outage/4, maxProbeGap)
	if g.config.MaxAge > 0 {
		return min(longest, g.config.MaxAge/2)
	}
	return longest
}

// longestSpreadAfterGap returns how long after the next probe a key's deferred messages may return.
// The key can recover early in a gap, and the gap then uses up half of a new message's MaxAge. The
// spread uses another quarter, which leaves the last quarter for the wait in the queue. Without
// a gap or without MaxAge, only the usual limit applies.
func (g *Gate) longestSpreadAfterGap(b *breaker) time.Duration {
	if b.spaced && g.config.MaxAge > 0 {
		return g.config.MaxAge / 4
	}
	return maxDeferral
}
