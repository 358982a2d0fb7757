package sim_test

import (
	"slices"
	"time"
)

// This file checks that dead keys don't starve healthy ones.

const (
	// A replica probes often early in an outage, and again after its restart. The messages that
	// this has delayed are handled within settlingTime.
	settlingTime = 20 * time.Minute
	briefWait    = 2 * time.Minute
)

// hasLightTraffic reports whether single messages come steadily, at no more than 60 % of what both
// the rate limit and one handler allow.
func (s *scenario) hasLightTraffic() bool {
	isSteady := s.batchSize == 1 && s.maxDelay == 0 && !s.failingHandlers
	return isSteady && max(s.rateInterval, s.handlerTime) <= s.publishGap*6/10
}

// onlyKeysHaveTrouble reports whether the queue works for all healthy keys.
func (s *scenario) onlyKeysHaveTrouble() bool {
	return s.brokerIsPunctual() && s.count(keyOutage, consumerRestart) == len(s.events)
}

func (s *scenario) isHealthy(key string) bool {
	return !slices.ContainsFunc(s.events, func(e event) bool { return e.kind == keyOutage && e.key == key })
}

func (c *checker) eventBegan(e event) {
	c.lastEventAt = time.Now()
	if e.kind == keyOutage && c.firstRecovery.IsZero() {
		c.firstRecovery = time.Now().Add(e.length)
	}
}

// checkHealthyWait checks a message that starts a call or fails as too old.
func (c *checker) checkHealthyWait(d *deliveryState) {
	s := c.scenario
	if !s.hasKeys() || !s.hasLightTraffic() || !s.onlyKeysHaveTrouble() || !s.isHealthy(d.key) || s.isLimited(d.key) {
		return
	}
	from, until := d.wait.began, time.Now()
	if s.rateInterval > 0 && s.has(keyOutage) {
		// Only the wait between the early probes and the recovery counts. After the recovery, the
		// backlog of the dead keys is traffic above the limit.
		from = latest(from, c.lastEventAt.Add(settlingTime))
		until = earliest(until, c.firstRecovery)
	}
	if until.Sub(from) > briefWait {
		c.history.failf("%v of a healthy key waited for %v, although the traffic was light", d, time.Since(d.wait.began))
	}
}

func earliest(times ...time.Time) time.Time { return slices.MinFunc(times, time.Time.Compare) }
func latest(times ...time.Time) time.Time   { return slices.MaxFunc(times, time.Time.Compare) }
