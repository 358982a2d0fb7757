package reader

import (
	"context"
	"math"
	"time"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// An oldMessageWait limits how long a reader goes on without an old message. New messages may never
// stop coming, so they do not prolong the wait. Only a shrinking backlog does, because old messages
// can stand behind many new ones with a higher priority.
type oldMessageWait struct {
	deadline time.Time
	backlog  int // the ready messages at the last count
	// forRequeue means that the queue was empty, so only a requeued message can be old.
	forRequeue bool
}

const (
	// backlogInterval is the time within which the backlog must shrink.
	backlogInterval = 5 * time.Second
	// redeliveryTimeout is how long a reader waits for the next message that it has requeued.
	redeliveryTimeout = 2 * time.Second
)

func newOldMessageWait() oldMessageWait {
	return oldMessageWait{deadline: time.Now().Add(backlogInterval), backlog: math.MaxInt}
}

func (w *oldMessageWait) timedOut() bool { return !time.Now().Before(w.deadline) }

// continueWaiting follows each fetch that has brought no old message. It sets r.ended if no more
// old message can be expected.
func (r *Reader) continueWaiting(ctx context.Context, w *oldMessageWait, isEmpty bool) error {
	if isEmpty && !w.forRequeue {
		r.classifier.wasEmpty = true
		*w = oldMessageWait{deadline: time.Now().Add(r.requeueTimeout()), forRequeue: true}
	}
	timedOut := w.timedOut()
	if timedOut && !w.forRequeue {
		timedOut = !r.extendIfShrinking(ctx, w)
	}
	if !isEmpty && !timedOut {
		return nil
	}
	if again := r.classifier.reconsider(timedOut); len(again) > 0 {
		*w = newOldMessageWait()
		r.toReadAgain = again
		return r.stopPrefetcher(ctx) // its count of kept messages would become wrong
	}
	if timedOut || r.classifier.reachedCount() {
		r.ended = true
		return nil
	}
	return await.Sleep(ctx, pollInterval)
}

// requeueTimeout returns how long to wait at an empty queue for messages to be requeued.
func (r *Reader) requeueTimeout() time.Duration {
	switch {
	case r.classifier.hasReconsidered():
		return max(r.MaxWait, redeliveryTimeout)
	case r.contended: // AwaitOthers has already waited in vain
		return 0
	}
	return r.MaxWait
}

// extendIfShrinking counts the queue, and extends the wait if the backlog has shrunk. A count that
// fails reads as 0, which ends the wait one interval later.
func (r *Reader) extendIfShrinking(ctx context.Context, w *oldMessageWait) (extended bool) {
	state, _ := broker.Count(ctx, r.Session, r.Queue)
	if state.Messages >= w.backlog {
		return false
	}
	*w = oldMessageWait{deadline: time.Now().Add(backlogInterval), backlog: state.Messages}
	return true
}
