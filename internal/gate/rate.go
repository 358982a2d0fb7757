package gate

import "time"

// timerSlack is how late a turn can be taken without delaying the next one. Timers are late, and would
// otherwise keep a high rate far below its limit.
const timerSlack = 50 * time.Millisecond

// rateWindow is the time in which the turns must stay within the limit in spite of the slack.
const rateWindow = 10 * time.Second

// maxWaitStep keeps the time until the next turn from overflowing.
const maxWaitStep = 24 * time.Hour

// A rateLimiter is the part of a gate that keeps to a share of the queue's rate.
//
// Each turn is paid for afterwards, with one interval of the queue's time. A consumer among n pays
// at 1/n of the clock's speed, and only while it is sure that the others count it. Together they
// therefore never pay faster than the clock, and each is at most one turn ahead.
type rateLimiter struct {
	interval, slack time.Duration // 0 means no limit
	alone           bool

	debt       time.Duration // for the last turn; the next one is due at 0
	updatedAt  time.Time     // when owed was computed
	lastInDebt time.Time     // when it was last seen above 0

	consumers             time.Duration // their number, as a factor
	shareFrom, shareUntil time.Time     // when the consumer may pay
}

func newRateLimiter(interval time.Duration, alone bool) rateLimiter {
	r := rateLimiter{interval: interval, alone: alone, consumers: 1}
	if !alone {
		r.slack, r.interval = timerSlack, interval+min(interval/(rateWindow/timerSlack), Unknown-interval)
	}
	return r
}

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
	if r.interval == 0 {
		return 0
	}
	r.advance(now)
	switch {
	case r.debt <= 0:
		return 0
	case !r.alone && !now.Before(r.shareUntil):
		return Unknown
	}
	return max(r.shareFrom.Sub(now), 0) + min(r.debt, maxWaitStep)*r.consumers
}

func (r *rateLimiter) permitInterval() time.Duration {
	return min(r.interval, maxWaitStep) * r.consumers
}

// charge needs a call of wait with the same time.
func (r *rateLimiter) charge(now time.Time) {
	if r.interval > 0 {
		r.debt, r.lastInDebt = r.debt+r.interval, now
	}
}

func (r *rateLimiter) refund(now time.Time) {
	r.advance(now)
	r.debt -= min(r.interval, max(r.debt, 0))
}

// SetShare says that the queue's rate is shared by so many consumers, and that all of them count this
// one between two instants. Outside that time it earns no turns.
func (g *Gate) SetShare(consumers int, from, until time.Time) {
	g.update(func(now time.Time) {
		g.limiter.advance(now)
		g.limiter.consumers, g.limiter.shareFrom, g.limiter.shareUntil = time.Duration(max(consumers, 1)), from, until
	})
}

// EndShare says that the other consumers may no longer count this one.
func (g *Gate) EndShare() {
	g.update(func(now time.Time) {
		g.limiter.advance(now)
		g.limiter.shareUntil = now
	})
}

// IdleTime returns for how long the consumer has not needed its share of the rate.
func (g *Gate) IdleTime() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	g.limiter.advance(now)
	return now.Sub(g.limiter.lastInDebt)
}

// PermitTaken returns a channel that gets a value after a turn, when Rested may have become 0.
func (g *Gate) PermitTaken() <-chan struct{} { return g.permitTaken }
