package gate

import "time"

// slack is how late a turn can be taken without delaying the next one. Timers are late, and would
// otherwise keep a high rate far below its limit.
const slack = 50 * time.Millisecond

// window is the time in which the turns must stay within the limit in spite of the slack.
const window = 10 * time.Second

// longestStep keeps the time until the next turn from overflowing.
const longestStep = 24 * time.Hour

// A rate is the part of a gate that keeps to a share of the queue's rate.
//
// Each turn is paid for afterwards, with one interval of the queue's time. A consumer among n pays
// at 1/n of the clock's speed, and only while it is sure that the others count it. Together they
// therefore never pay faster than the clock, and each is at most one turn ahead.
type rate struct {
	interval, slack time.Duration // 0 means no limit
	alone           bool

	owed     time.Duration // for the last turn; the next one is due at 0
	settled  time.Time     // when owed was computed
	lastOwed time.Time     // when it was last seen above 0

	consumers   time.Duration // their number, as a factor
	from, until time.Time     // when the consumer may pay
}

func newRate(interval time.Duration, alone bool) rate {
	r := rate{interval: interval, alone: alone, consumers: 1}
	if !alone {
		r.slack, r.interval = slack, interval+min(interval/(window/slack), Unknown-interval)
	}
	return r
}

func (r *rate) settle(now time.Time) {
	from, until := r.settled, now
	if !r.alone && r.from.After(from) {
		from = r.from
	}
	if !r.alone && r.until.Before(until) {
		until = r.until
	}
	if r.owed > 0 {
		r.lastOwed = now
	}
	if until.After(from) {
		// Round up, or a caller that waits for the last nanoseconds would make no progress.
		paid := (until.Sub(from)-1)/r.consumers + 1
		r.owed -= min(paid, max(r.owed+r.slack/r.consumers, 0))
	}
	r.settled = now
}

func (r *rate) wait(now time.Time) time.Duration {
	if r.interval == 0 {
		return 0
	}
	r.settle(now)
	switch {
	case r.owed <= 0:
		return 0
	case !r.alone && !now.Before(r.until):
		return Unknown
	}
	return max(r.from.Sub(now), 0) + min(r.owed, longestStep)*r.consumers
}

func (r *rate) pace() time.Duration { return min(r.interval, longestStep) * r.consumers }

// spend needs a call of wait with the same time.
func (r *rate) spend(now time.Time) {
	if r.interval > 0 {
		r.owed, r.lastOwed = r.owed+r.interval, now
	}
}

func (r *rate) refund(now time.Time) {
	r.settle(now)
	r.owed -= min(r.interval, max(r.owed, 0))
}

// Share says that the queue's rate is shared by so many consumers, and that all of them count this
// one between two instants. Outside that time it earns no turns.
func (g *Gate) Share(consumers int, from, until time.Time) {
	g.update(func(now time.Time) {
		g.rate.settle(now)
		g.rate.consumers, g.rate.from, g.rate.until = time.Duration(max(consumers, 1)), from, until
	})
}

// EndShare says that the other consumers may no longer count this one.
func (g *Gate) EndShare() {
	g.update(func(now time.Time) {
		g.rate.settle(now)
		g.rate.until = now
	})
}

// Rested returns for how long the consumer has not needed its share of the rate.
func (g *Gate) Rested() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	g.rate.settle(now)
	return now.Sub(g.rate.lastOwed)
}

// Used returns a channel that gets a value after a turn, when Rested may have become 0.
func (g *Gate) Used() <-chan struct{} { return g.used }
