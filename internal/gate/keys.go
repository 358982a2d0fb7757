package gate

import (
	"container/list"
	"time"
)

// If a consumer's messages have keys, each key has its own breaker, and the keys share the
// handlers. This file decides whether a key may start another handler.

const (
	// maxIdleKeys limits the keys that are neither running nor held, but are worth remembering:
	// their last call has failed, or their messages are about to return.
	maxIdleKeys = 10_000
	// stallMargin keeps a short pause of the process from making a fast key look stalled.
	stallMargin = 50 * time.Millisecond
)

// A keyState is what the gate knows about one key.
type keyState struct {
	name      string
	breaker   breaker
	idleTimer *time.Timer // calls resetIfIdle while the breaker is tripped

	running    int
	hung       bool          // the last call failed after a long time
	callTime   time.Duration // the moving average of the calls that did not hang; 0 before the first
	progressAt time.Time     // when such a call last ended, or the idle key started a handler

	deferredAt                    time.Time // when a message was last deferred
	scheduledFrom, scheduledUntil time.Time // deferred messages return throughout this period

	mayYield bool // a message was deferred untried since a probe last yielded; see Permit.Yield

	counted usage         // the key's part of keyTable.usage
	idle    *list.Element // the key's place in keyTable.idle, or nil
}

func (k *keyState) failing() bool { return k.hung || k.breaker.failures > 0 }

func (k *keyState) backlogged(now time.Time) bool { return k.scheduledUntil.After(now) }

// stalled reports whether the key's running calls take much longer than its earlier ones.
func (k *keyState) stalled(now time.Time) bool {
	return now.Sub(k.progressAt) > 2*k.callTime+stallMargin
}

// expectedCallTime returns how long the key's calls take at present. It returns false if there is
// no telling when the key will handle its next messages.
func (k *keyState) expectedCallTime(now time.Time) (time.Duration, bool) {
	switch {
	case k.running == 0 || k.hung || k.breaker.tripped():
		return 0, false
	case k.stalled(now):
		return now.Sub(k.progressAt), true
	}
	return k.callTime, true
}

func (k *keyState) recordCall(now time.Time, took time.Duration, hung bool) {
	if k.hung = hung; hung {
		return
	}
	if k.callTime > 0 {
		took = k.callTime + (took-k.callTime)/8
	}
	k.callTime, k.progressAt = max(took, 1), now
}

// A usage counts running handlers.
type usage struct {
	all     int
	failing int // those of failing keys
	hung    int // those of failing keys whose last call hung
	heavy   int // those of keys that are failing, are backlogged or run several handlers
	// backloggedKeys is the number of keys that are working off deferred messages.
	backloggedKeys int
}

func (u *usage) add(other usage, sign int) {
	u.all += sign * other.all
	u.failing += sign * other.failing
	u.hung += sign * other.hung
	u.heavy += sign * other.heavy
	u.backloggedKeys += sign * other.backloggedKeys
}

// A keyTable has the keys that are running or held, and up to maxIdleKeys others.
type keyTable struct {
	concurrency int
	byName      map[string]*keyState
	idle        list.List // of *keyState, the least recently used first
	usage       usage
}

// share returns how many handlers the heavy keys may use together. A tenth stays free for others.
func (t *keyTable) share() int { return max(t.concurrency*9/10, 1) }

// mayStart reports whether a free handler may work for a key.
func (t *keyTable) mayStart(k *keyState, now time.Time) bool {
	half := max(t.concurrency/2, 1)
	switch {
	case k.breaker.waitTime(now) > 0, k.failing() && t.usage.failing >= half:
		return false
	case k.hung && t.usage.hung >= max(half-1, 1): // leave one handler for keys that fail quickly
		return false
	case k.running == 0:
		// Heavy keys can always get half of the handlers, or a busy queue would starve them.
		if !k.failing() && !k.backlogged(now) || t.usage.heavy < half {
			return true
		}
	case k.callTime == 0 || k.stalled(now):
		// The key's calls may be hanging, so it leaves as many handlers free as it takes.
		if k.running >= t.concurrency-t.usage.all {
			return false
		}
	}
	return t.usage.all < t.share()
}

// refresh must follow each change of a key. It updates t.usage, and forgets keys that are idle.
func (t *keyTable) refresh(k *keyState, now time.Time) {
	if t.byName[k.name] != k {
		return
	}
	t.usage.add(k.counted, -1)
	k.counted = usage{all: k.running}
	switch {
	case k.hung:
		k.counted.heavy, k.counted.failing, k.counted.hung = k.running, k.running, k.running
	case k.failing():
		k.counted.heavy, k.counted.failing = k.running, k.running
	case k.backlogged(now):
		k.counted.heavy, k.counted.backloggedKeys = k.running, min(k.running, 1)
	case k.running > 1:
		k.counted.heavy = k.running
	}
	t.usage.add(k.counted, 1)

	t.removeFromIdle(k)
	switch {
	case k.running > 0 || k.breaker.tripped():
	case k.failing() || k.backlogged(now):
		k.idle = t.idle.PushBack(k)
	default:
		delete(t.byName, k.name)
	}
	if t.idle.Len() > maxIdleKeys {
		oldest, _ := t.idle.Front().Value.(*keyState)
		t.removeFromIdle(oldest)
		delete(t.byName, oldest.name)
	}
}

func (t *keyTable) removeFromIdle(k *keyState) {
	if k.idle != nil {
		t.idle.Remove(k.idle)
		k.idle = nil
	}
}
