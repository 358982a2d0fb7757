package gate

import "time"

// timerSlack is how late a permit can be taken without delaying the next permit. Go's timers fire a
// little late, which would otherwise keep a fast consumer far below its rate limit.
const timerSlack = 50 * time.Millisecond

// rateWindow is the period over which a rate limit must hold. To make up for timerSlack, each
// interval is lengthened by the fraction timerSlack/rateWindow.
const rateWindow = 10 * time.Second

// A rateLimiter keeps one consumer within its share of a rate limit, for a queue or for a key.
//
// Each permit leaves a debt of one interval, and the next permit is granted when the consumer's
// share has earned that much. The consumers together therefore keep to the rate, except that each
// can be one permit ahead. The zero value has no debt.
type rateLimiter struct {
	charged   bool
	chargedAt time.Duration // share.earned at the last permit
}

// withSlack lengthens an interval to make up for timerSlack.
func (s *share) withSlack(interval time.Duration) time.Duration {
	if s.alone {
		return interval
	}
	extra := interval / (rateWindow / timerSlack)
	return interval + min(extra, UnknownWait-interval)
}

// debt returns what the share must still earn before the next permit. It is negative if that
// permit is overdue. The interval may differ from call to call.
func (r *rateLimiter) debt(s *share, interval time.Duration) time.Duration {
	if !r.charged {
		return 0
	}
	return interval - (s.earned - r.chargedAt)
}

// charge records a permit. The share must be up to date.
func (r *rateLimiter) charge(s *share, interval time.Duration) {
	overdue := -r.debt(s, interval)
	slack := timerSlack / time.Duration(s.consumers)
	if s.alone {
		slack = 0
	}
	r.chargedAt = s.earned - min(overdue, slack)
	r.charged = true
}

func (r *rateLimiter) refund() { r.charged = false }

// rateWait returns the time until the queue's rate limit allows a permit. g.mu must be locked.
func (g *Gate) rateWait(now time.Time) time.Duration {
	g.advance(now)
	debt := g.queue.rate.debt(&g.share, g.interval)
	switch {
	case debt <= 0:
		return 0
	case !g.share.isKnown(now):
		return UnknownWait
	}
	return g.share.untilCounted(now) + g.share.timeToEarn(debt)
}

// permitInterval returns the time between two permits of this consumer. g.mu must be locked.
func (g *Gate) permitInterval() time.Duration { return g.share.timeToEarn(g.interval) }
