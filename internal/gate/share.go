package gate

import "time"

// maxWaitStep caps a duration, so that multiplying it by the number of consumers cannot overflow.
const maxWaitStep = 24 * time.Hour

// A share is one consumer's part of the limits that all consumers of a queue keep together.
//
// The consumer earns time, and spends it on starts. With n consumers, earning one second takes n
// seconds. A consumer earns only while it is sure that the other consumers have counted it.
type share struct {
	alone       bool
	consumers   int
	from, until time.Time // time is earned only in this period; from is zero while nobody counts us

	earned    time.Duration // since the gate was created
	updatedAt time.Time     // when earned was last computed
}

// advance earns the time that has passed since updatedAt.
func (s *share) advance(now time.Time) {
	from, until := s.updatedAt, now
	if !s.alone && s.from.After(from) {
		from = s.from
	}
	if !s.alone && s.until.Before(until) {
		until = s.until
	}
	if until.After(from) {
		// Round up, or a caller that waits for the last nanoseconds would make no progress.
		s.earned += (until.Sub(from)-1)/time.Duration(s.consumers) + 1
	}
	s.updatedAt = now
}

// isKnown reports whether the count of the consumers is recent.
func (s *share) isKnown(now time.Time) bool { return s.alone || now.Before(s.until) }

// untilCounted returns how soon the other consumers are sure to have counted this one.
func (s *share) untilCounted(now time.Time) time.Duration { return max(s.from.Sub(now), 0) }

// timeToEarn returns how long it takes to earn d, once the consumer is counted.
func (s *share) timeToEarn(d time.Duration) time.Duration {
	return min(d, maxWaitStep) * time.Duration(s.consumers)
}

// handlers returns how many handlers this consumer may run, of a limit for all consumers.
func (s *share) handlers(limit int, now time.Time) int {
	counted := !s.from.IsZero() && s.untilCounted(now) == 0
	switch {
	case !counted && !s.alone:
		return 0
	case !s.isKnown(now): // the others leave at least one handler to each consumer that they count
		return 1
	}
	return max(limit/s.consumers, 1)
}

// SetShare sets the number of consumers that share the queue's limits. This consumer earns permits
// only between the two times, when the others are known to include it in their count.
func (g *Gate) SetShare(consumers int, from, until time.Time) {
	g.update(func(now time.Time) {
		g.advance(now)
		g.share.consumers = max(consumers, 1)
		g.share.from = from
		g.share.until = until
	})
}

// EndShare stops the consumer from earning permits until the next call of SetShare.
func (g *Gate) EndShare() {
	g.update(func(now time.Time) {
		g.advance(now)
		g.share.from = time.Time{}
		g.share.until = now
	})
}

// advance brings the share up to date. g.mu must be locked.
func (g *Gate) advance(now time.Time) {
	if g.queue.rate.debt(&g.share, g.interval) > 0 {
		g.shareUsedAt = now
	}
	if len(g.limitedKeys) > 0 && !g.keysUsedAt.IsZero() {
		g.keysUsedAt = now
	}
	g.share.advance(now)
}

// signalUse tells the reader of ShareUsed that the consumer needs its share.
func (g *Gate) signalUse() {
	select {
	case g.shareUsed <- struct{}{}:
	default:
	}
}

// IdleTime returns the time since the consumer last used its share.
func (g *Gate) IdleTime() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	g.advance(now)
	return min(now.Sub(g.shareUsedAt), now.Sub(g.keysUsedAt))
}

// StandBy records that the consumer may get no more messages. Its keys then need no share until a
// message with a limit arrives, even if they have debts or deferred messages.
func (g *Gate) StandBy() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.keysUsedAt = time.Time{}
}

// GetsLimitedMessages reports whether a message with a limit has arrived since the last StandBy.
func (g *Gate) GetsLimitedMessages() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return !g.keysUsedAt.IsZero()
}

// ShareUsed returns a channel that receives a value when a permit is taken under a rate limit, and
// when a message with a limit arrives.
func (g *Gate) ShareUsed() <-chan struct{} { return g.shareUsed }
