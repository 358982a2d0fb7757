// Package gate decides when a consumer may start its next handler. It holds back while a dependency
// is down, and keeps to a rate. It does no I/O, so it also runs on a virtual clock.
package gate

import (
	"sync"
	"time"
)

// Config configures a Gate.
type Config struct {
	// Interval is the time between two messages of the whole queue, or 0 for no limit.
	Interval time.Duration
	// Alone is true on a virtual clock, where no other consumer exists and no timer is late.
	// Otherwise the gate earns turns only as Share allows.
	Alone bool
	// Began and Ended are called in turn when holding back begins and ends, without a lock held.
	Began func(cause error)
	Ended func(cause error, lasted time.Duration, why string)
}

// A Gate gives turns to the handlers of one consumer. It is safe for concurrent use.
type Gate struct {
	config      Config
	permitTaken chan struct{} // holds a token after a turn under a rate

	mu           sync.Mutex
	limiter      rateLimiter
	breaker      breaker
	lastProbeID  uint64        // counts them, so that a Turn knows whether it is the current one
	delayedUntil time.Time     // until when messages have waited on purpose
	changed      chan struct{} // nil until somebody waits
	idleTimer    *time.Timer   // ends a hold that has nothing to try
	stopped      bool
	callbacks    []func() // calls of Began and Ended that have not returned; the first one runs
}

// New returns an open gate. Its first turn is free.
func New(config Config) *Gate {
	return &Gate{config: config, limiter: newRateLimiter(config.Interval, config.Alone), permitTaken: make(chan struct{}, 1)}
}

// Unknown is the Wait of a gate that depends on a probe's result, or on the next call of Share.
const Unknown time.Duration = 1<<63 - 1

// A State says when a gate has its next turn.
type State struct {
	// Wait is the time until then, or Unknown. Waits of days are capped, so ask again afterwards.
	Wait time.Duration
	// PermitInterval is the time between two turns of this consumer under the rate, or 0.
	PermitInterval time.Duration
	// Tripped is true while the consumer holds back.
	Tripped bool
	// Changed is closed when the state may have changed for another reason than time.
	Changed <-chan struct{}
}

// State returns the state of the gate. It also notes that messages wait on purpose; see Excuses.
func (g *Gate) State() State {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.state(time.Now())
}

func (g *Gate) state(now time.Time) State {
	if g.changed == nil {
		g.changed = make(chan struct{})
	}
	s := State{Wait: g.waitTime(now), PermitInterval: g.limiter.permitInterval(), Tripped: g.breaker.tripped(), Changed: g.changed}
	switch {
	case s.Wait == Unknown:
		g.delayedUntil = now
	case s.Wait > 0:
		g.delayedUntil = now.Add(s.Wait)
	}
	return s
}

func (g *Gate) waitTime(now time.Time) time.Duration {
	return max(g.limiter.waitTime(now), g.breaker.waitTime(now))
}

func (g *Gate) notifyChanged() {
	if g.changed != nil {
		close(g.changed)
		g.changed = nil
	}
}

// Take returns a turn if there is one now. Otherwise it returns the zero Turn, and the state.
func (g *Gate) Take() (Permit, State) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.config.Interval == 0 && !g.breaker.tripped() {
		return Permit{gate: g}, State{}
	}
	now := time.Now()
	if g.waitTime(now) > 0 {
		return Permit{}, g.state(now)
	}
	g.limiter.charge(now)
	select {
	case g.permitTaken <- struct{}{}:
	default:
	}
	if !g.breaker.tripped() {
		return Permit{gate: g}, State{}
	}
	g.lastProbeID++
	g.breaker.runningProbeID = g.lastProbeID
	return Permit{gate: g, probeID: g.lastProbeID}, State{}
}

// CausedDelay reports whether the gate is to blame if a message with this due time is late. The backlog
// that the gate has caused makes later messages late, too. They are excused until it is gone.
func (g *Gate) CausedDelay(due time.Time) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.breaker.tripped() && due.After(g.delayedUntil) {
		return false
	}
	g.delayedUntil = time.Now()
	return true
}

// Stop ends a hold, and allows no further one.
func (g *Gate) Stop() {
	g.update(func(time.Time) {
		g.stopped, g.breaker = true, breaker{resetReason: "the consumer stops"}
	})
}

// update calls change with the lock held, and then reports a hold that has begun or ended.
func (g *Gate) update(change func(now time.Time)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now, before := time.Now(), g.breaker
	change(now)
	g.notifyChanged()
	after := g.breaker
	if after.tripped() == before.tripped() {
		return
	}
	g.delayedUntil = now
	g.setIdleTimer(after.tripped())
	if after.tripped() {
		g.runCallback(func() { g.config.Began(after.cause) })
	} else {
		g.runCallback(func() { g.config.Ended(before.cause, now.Sub(before.trippedAt), after.resetReason) })
	}
}

// runCallback makes a call without the lock, after the earlier ones. If one of those is still running,
// its goroutine makes this one too.
func (g *Gate) runCallback(call func()) {
	if g.callbacks = append(g.callbacks, call); len(g.callbacks) > 1 {
		return
	}
	for len(g.callbacks) > 0 {
		next := g.callbacks[0]
		func() {
			g.mu.Unlock()
			defer g.mu.Lock()
			next()
		}()
		g.callbacks = g.callbacks[1:]
	}
}

// idleTimeout is how long a probe's turn stays unused before the hold ends. The queue is then empty,
// and nothing would tell a consumer of a quiet queue that its dependency is back.
const idleTimeout = 5 * time.Minute

func (g *Gate) setIdleTimer(on bool) {
	if g.idleTimer != nil {
		g.idleTimer.Stop()
	}
	if on {
		g.idleTimer = time.AfterFunc(idleTimeout/10, func() { g.update(g.resetIfIdle) })
	}
}

func (g *Gate) resetIfIdle(now time.Time) {
	if g.waitTime(now) == 0 && now.Sub(g.breaker.nextProbeAt) >= idleTimeout && now.Sub(g.limiter.lastInDebt) >= idleTimeout {
		// With the streak, it closes again at once if the outage goes on.
		g.breaker = breaker{failures: g.breaker.failures, resetReason: "no message to probe with"}
	}
	g.setIdleTimer(g.breaker.tripped())
}
