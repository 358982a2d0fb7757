// Package gate decides when a consumer may start its next handler. It combines a rate limiter with
// a circuit breaker, which trips when handlers report that a dependency is down. A tripped breaker
// lets only single messages through, called probes, to test whether the dependency is back.
//
// The package does no I/O, so it also runs on a virtual clock.
package gate

import (
	"sync"
	"time"
)

// Config configures a Gate.
type Config struct {
	// Interval is the time between two messages across all consumers, or 0 for no rate limit.
	Interval time.Duration
	// Alone gives this consumer the whole rate, so SetShare need not be called. Set Alone in tests
	// on a virtual clock, where no other consumer exists and no timer is late.
	Alone bool
	// OnTrip and OnReset are called when the breaker trips and resets. The calls are made in order,
	// one at a time, and without a lock held.
	OnTrip  func(cause error)
	OnReset func(cause error, lasted time.Duration, why string)
}

// A Gate grants permits to the handlers of one consumer. It is safe for concurrent use.
type Gate struct {
	config      Config
	permitTaken chan struct{}

	mu           sync.Mutex
	limiter      rateLimiter
	breaker      breaker
	lastProbeID  uint64        // probes are numbered from 1
	delayedUntil time.Time     // messages that were due up to this time count as delayed by the gate
	changed      chan struct{} // State.Changed, created on demand
	idleTimer    *time.Timer   // calls resetIfIdle while the breaker is tripped
	stopped      bool
	callbacks    []func() // queued calls of OnTrip and OnReset; the first is running
}

// New returns a gate whose first permit is available at once.
func New(config Config) *Gate {
	return &Gate{config: config, limiter: newRateLimiter(config.Interval, config.Alone), permitTaken: make(chan struct{}, 1)}
}

// UnknownWait is the value of State.Wait while the gate waits for a probe's result, or for SetShare
// to give the consumer a share of the rate limit.
const UnknownWait time.Duration = 1<<63 - 1

// A State says when a gate grants its next permit.
type State struct {
	// Wait is the time until the next permit, or UnknownWait. If the permit is days away, Wait can
	// be too short, so check the state again after waiting.
	Wait time.Duration
	// PermitInterval is the time between two permits of this consumer, or 0 without a rate limit.
	PermitInterval time.Duration
	// Tripped is true while the breaker lets only probes through.
	Tripped bool
	// Changed is closed when an event, such as a probe's result, may have changed the state.
	Changed <-chan struct{}
}

// State returns the state of the gate, and records any wait for later calls of CausedDelay.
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
	case s.Wait == UnknownWait:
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

// Take returns a permit if one is available now, and otherwise the zero Permit and the state.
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

// CausedDelay reports whether the gate has delayed a message with this due time. A backlog that the
// gate has caused also delays later messages, so the result stays true until the backlog is gone.
func (g *Gate) CausedDelay(due time.Time) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.breaker.tripped() && due.After(g.delayedUntil) {
		return false
	}
	g.delayedUntil = time.Now()
	return true
}

// Stop resets the breaker, and keeps it from tripping again.
func (g *Gate) Stop() {
	g.update(func(time.Time) {
		g.stopped, g.breaker = true, breaker{resetReason: "the consumer stops"}
	})
}

// update runs change() with the lock held. It then calls OnTrip or OnReset if necessary.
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
		g.runCallback(func() { g.config.OnTrip(after.cause) })
	} else {
		g.runCallback(func() { g.config.OnReset(before.cause, now.Sub(before.trippedAt), after.resetReason) })
	}
}

// runCallback runs a callback with g.mu released. If another goroutine is already running a
// callback, runCallback leaves the new one to that goroutine, so that the callbacks stay in order.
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

// idleTimeout is how long a tripped breaker waits for a message to probe with, before it resets
// itself. The breaker would otherwise stay tripped forever on an empty queue.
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
		// Keep the failure count, so that the breaker trips again at once if the outage goes on.
		g.breaker = breaker{failures: g.breaker.failures, resetReason: "no message to probe with"}
	}
	g.setIdleTimer(g.breaker.tripped())
}
