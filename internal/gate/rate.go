package gate

import "time"

// timerSlack is how late a permit can be taken without delaying the next permit. Go's timers fire a
// little late, which would otherwise keep a fast consumer far below its rate limit.
const timerSlack = 50 * time.Millisecond

// rateWindow is the period over which the rate limit must hold. To make up for timerSlack, the
// limiter lengthens its interval by the fraction timerSlack/rateWindow.
const rateWindow = 10 * time.Second

// maxWaitStep caps a duration, so that multiplying it by the number of consumers cannot overflow.
const maxWaitStep = 24 * time.Hour

// A rateLimiter keeps one consumer within its share of the queue's rate limit.
//
// Each permit adds one interval to the consumer's debt, and the next permit is granted when the
// debt is paid off. With n consumers, paying off one second of debt takes n seconds. A consumer
// pays only while it is sure that the other consumers have counted it. The consumers together
// therefore keep to the rate, except that each can be one permit ahead.
type rateLimiter struct {
	interval, slack time.Duration // an interval of 0 means no limit
	alone           bool

	debt       time.Duration
	updatedAt  time.Time // when debt was last computed
	lastInDebt time.Time // when debt was last seen above 0

	consumers             time.Duration // the number of consumers, typed as a Duration to save conversions
	shareFrom, shareUntil time.Time     // debt is paid off only in this period
}

func newRateLimiter(interval time.Duration, alone bool) rateLimiter {
	r := rateLimiter{interval: interval, alone: alone, consumers: 1}
	if !alone {
		r.slack = timerSlack
		extra := interval / (rateWindow / timerSlack)
		r.interval += min(extra, UnknownWait-interval)
	}
	return r
}

// advance pays off the debt for the time that has passed since updatedAt.
func (r *rateLimiter) advance(now time.Time) {
	from, until := r.updatedAt, now
	if !r.alone && r.shareFrom.After(from) {
		from = r.shareFrom
	}
	if !r.alone && r.shareUntil.Before(until) {
		until = r.shareUntil
	}
	if r.debt > 0 {
		r.lastInDebt = now
	}
	if until.After(from) {
		// Round up, or a caller that waits for the last nanoseconds would make no progress.
		paid := (until.Sub(from)-1)/r.consumers + 1
		r.debt -= min(paid, max(r.debt+r.slack/r.consumers, 0))
	}
	r.updatedAt = now
}

func (r *rateLimiter) waitTime(now time.Time) time.Duration {
	r.advance(now)
	switch {
	case r.debt <= 0:
		return 0
	case !r.alone && !now.Before(r.shareUntil):
		return UnknownWait
	}
	return max(r.shareFrom.Sub(now), 0) + min(r.debt, maxWaitStep)*r.consumers
}

func (r *rateLimiter) permitInterval() time.Duration {
	return min(r.interval, maxWaitStep) * r.consumers
}

// charge adds the debt for one permit. Call waitTime(now) first, to bring the debt up to date.
func (r *rateLimiter) charge(now time.Time) {
	if r.interval > 0 {
		r.debt += r.interval
		r.lastInDebt = now
	}
}

func (r *rateLimiter) refund(now time.Time) {
	r.advance(now)
	r.debt -= min(r.interval, max(r.debt, 0))
}

// SetShare sets the number of consumers that share the queue's rate limit. This consumer earns
// permits only between the two times, when the others are known to include it in their count.
func (g *Gate) SetShare(consumers int, from, until time.Time) {
	g.update(func(now time.Time) {
		g.limiter.advance(now)
		g.limiter.consumers = time.Duration(max(consumers, 1))
		g.limiter.shareFrom = from
		g.limiter.shareUntil = until
	})
}

// EndShare stops the consumer from earning permits until the next call of SetShare.
func (g *Gate) EndShare() {
	g.update(func(now time.Time) {
		g.limiter.advance(now)
		g.limiter.shareUntil = now
	})
}

// IdleTime returns the time since the consumer last used its share of the rate limit.
func (g *Gate) IdleTime() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	g.limiter.advance(now)
	return now.Sub(g.limiter.lastInDebt)
}

// PermitTaken returns a channel that receives a value when a permit is taken under a rate limit.
func (g *Gate) PermitTaken() <-chan struct{} { return g.permitTaken }
