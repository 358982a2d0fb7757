package confirm

import (
	"container/list"
	"slices"
	"sync"
	"time"
)

const (
	// maxInFlight is the maximum number of unconfirmed messages on a channel. It must be below 400:
	// once RabbitMQ has read that many for a queue that does not answer, it stops reading from the
	// whole connection.
	maxInFlight = 200
	// baseWindow replaces maxInFlight on a channel that serves several queues.
	baseWindow = 32
)

// A window limits the unconfirmed messages of a channel. Each takes a slot, and messages are written
// in the order in which they get their slots.
type window struct {
	key channelKey

	mu            sync.Mutex      // guards the fields below
	inFlight      []*attempt      // attempts with a slot, the oldest first
	waiting       list.List       // attempts without a slot, the oldest first
	lastWriteDone <-chan struct{} // writeDone of the newest attempt that got a slot
	lastGrantAt   time.Time
	draining      bool // no attempt gets a slot any more
}

// enqueue makes an attempt wait for a slot, which it may get at once.
func (w *window) enqueue(a *attempt) {
	w.mu.Lock()
	defer w.mu.Unlock()
	a.message.behindOthers, a.waiter = len(w.inFlight) > 0, w.waiting.PushBack(a)
	w.grant()
}

// cancelWait ends the wait for a slot. It returns false if the attempt has got one in the meantime.
func (w *window) cancelWait(a *attempt) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.waiting.Remove(a.waiter)
	return !isClosed(a.slotGranted)
}

// release frees the slot of an attempt.
func (w *window) release(a *attempt) {
	w.mu.Lock()
	defer w.mu.Unlock()
	i := slices.Index(w.inFlight, a)
	w.inFlight = slices.Delete(w.inFlight, i, i+1)
	w.grant()
}

// grant hands out the free slots. An attempt gets its position in the write order here, before its
// goroutine wakes, because goroutines do not run in the order in which they are woken.
func (w *window) grant() {
	for w.waiting.Len() > 0 && w.hasRoom() {
		a, _ := w.waiting.Remove(w.waiting.Front()).(*attempt)
		w.inFlight, w.lastGrantAt = append(w.inFlight, a), time.Now()
		a.prevWriteDone, w.lastWriteDone = w.lastWriteDone, a.writeDone
		close(a.slotGranted)
	}
}

func (w *window) hasRoom() bool {
	switch n := len(w.inFlight); {
	case w.draining:
		return false
	case w.key.isolated:
		return n == 0
	case w.key.group > 0, w.key.overflow > 0:
		return n < baseWindow
	default:
		return n < maxInFlight
	}
}

// isMoving tells a backlog from a queue that does not answer.
func (w *window) isMoving() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Since(w.lastGrantAt) < stallTimeout/2
}

// drain stops new attempts, and waits for the messages in flight or for the timeout.
func (w *window) drain(timeout <-chan struct{}) {
	w.mu.Lock()
	w.draining = true
	inFlight := slices.Clone(w.inFlight)
	w.mu.Unlock()
	for _, a := range inFlight {
		awaitClosed(a.done, timeout)
	}
}
