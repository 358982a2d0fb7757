package ladder

import "time"

// sendingSlack covers the time from choosing a retry's delay to sending it. Without it, 1,024 ms
// could become 1,023, and take ten hops instead of one.
const sendingSlack = 20 * time.Millisecond

// saveHops moves a random delay of an ExponentialBackoff to a nearby one with fewer hops, within the
// range of its jitter. It also returns the slack that keeps those hops.
//
// It leaves the first delay alone, which spreads out messages that failed together. A later delay
// moves by less than the previous one has spread them, or they would gather again.
func (l *Ladder) saveHops(policy RetryPolicy, attempt int, delay time.Duration) (moved, slack time.Duration) {
	if pointer, ok := policy.(*ExponentialBackoff); ok {
		policy = *pointer
	}
	b, ok := policy.(ExponentialBackoff)
	if b = b.withDefaults(); !ok || attempt < 2 || b.Jitter == 0 {
		return delay, 0
	}
	spread := func(attempt int) time.Duration { return b.delay(attempt, 0) - b.delay(attempt, -1) }
	reach := min(spread(attempt)/4, spread(attempt-1)/2, delay/4)
	shortest, longest := b.delay(attempt, -1), min(b.delay(attempt, 1), l.Horizon())
	from, to := max(delay-reach, shortest), delay+min(reach, longest-delay)
	units, err := l.UnitsWithin(from, to-from)
	if moved = time.Duration(units) * l.config.Unit; err != nil || moved > to {
		return delay, 0 // no whole unit is near
	}
	return moved, min(reach, sendingSlack)
}
