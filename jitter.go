package ladder

import "time"

// sendingSlack covers the time from choosing a retry's delay to sending it. Without it, 1,024 ms
// could become 1,023, and take ten hops instead of one.
const sendingSlack = 20 * time.Millisecond

// saveHops moves a random delay of b to a nearby one with fewer hops, within the range of b's
// jitter. It also returns the slack that keeps those hops.
//
// It leaves the first delay alone, which spreads out messages that failed together. Later delays
// move by at most a quarter of the jitter, or the messages would gather again.
func (l *Ladder) saveHops(b ExponentialBackoff, attempt int, delay time.Duration) (moved, slack time.Duration) {
	if attempt < 2 || b.Jitter == 0 {
		return delay, 0
	}
	shortest, longest := b.delay(attempt, -1), min(b.delay(attempt, 1), l.Horizon())
	reach := (b.delay(attempt, 0) - shortest) / 4
	from, to := max(delay-reach, shortest), delay+min(reach, longest-delay)
	units, err := l.UnitsWithin(from, to-from)
	if moved = time.Duration(units) * l.config.Unit; err != nil || moved > to {
		return delay, 0 // no whole unit is near
	}
	return moved, min(reach, sendingSlack)
}
