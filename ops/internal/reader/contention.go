package reader

import (
	"context"
	"errors"
	"time"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// This file handles concurrent readers of one queue. A reader's unacknowledged messages are
// invisible to other readers, so each reader waits for the others, and is incomplete if that times
// out. A lock would need more permissions and block an urgent drop.

// ContentionTimeout is how long a reader of a whole queue waits for another reader.
const ContentionTimeout = 5 * time.Second

// pollInterval is the time between two looks at a queue whose messages another reader may have.
const pollInterval = 100 * time.Millisecond

// minRequeued is the least growth of a queue that comes from requeued messages. Less than that can
// be a trickle of new ones.
const minRequeued = maxOrderedNack

// AwaitOthers waits up to MaxWait until the queue has no consumer. This detects other readers,
// because a quorum queue counts any reader with unacknowledged messages as a consumer.
//
// In a classic queue, the consumer disappears before its messages are back. So after a consumer,
// AwaitOthers also waits until the queue has stopped growing.
func (r *Reader) AwaitOthers(ctx context.Context) error {
	var hadReader bool
	for end := time.Now().Add(r.MaxWait); ; {
		state, err := broker.Count(ctx, r.Session, r.Queue)
		if _, refused := broker.AsRefusal(err); err != nil && !refused && !errors.Is(err, broker.ErrUncounted) {
			return err // a refusal is ignored here, because the first read reports it
		}
		hasReader := state.Consumers > 0 || errors.Is(err, broker.ErrUncounted)
		stillGrows := r.contended && state.Messages >= r.expectedLength+minRequeued
		r.contended = hasReader || hadReader || stillGrows
		r.expectedLength = state.Messages
		hadReader = hasReader
		if !r.contended || !time.Now().Before(end) || r.isStopped() {
			return nil
		}
		if err := await.Sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// RequeueAndWait is like Requeue, but waits until the messages are ready again, so that the next
// reader misses none. The result back is true if all of the messages became ready.
func (r *Reader) RequeueAndWait(ctx context.Context) (back bool, err error) {
	if err := r.stopPrefetcher(ctx); err != nil || len(r.unacked) == 0 {
		return err == nil, err
	}
	state, countErr := broker.Count(ctx, r.Session, r.Queue)
	wanted := state.Messages + len(r.unacked)
	if err := r.Requeue(ctx); err != nil {
		return false, err
	}
	if countErr != nil {
		return false, nil //nolint:nilerr // the messages are requeued, and only the wait is impossible
	}
	return r.awaitLength(ctx, state.Messages, wanted), nil
}

// awaitLength waits until the queue has grown from length to wanted. Requeued messages can expire,
// or be taken by other clients, so it waits only while the queue grows faster than a trickle of new
// messages would explain.
func (r *Reader) awaitLength(ctx context.Context, length, wanted int) (reached bool) {
	const maxStall = time.Second
	for grownAt := time.Now(); time.Since(grownAt) < maxStall; {
		time.Sleep(2 * time.Millisecond)
		state, err := broker.Count(ctx, r.Session, r.Queue)
		if err != nil || state.Messages >= wanted {
			return err == nil
		}
		if state.Messages >= length+minRequeued {
			length = state.Messages
			grownAt = time.Now()
		}
	}
	return false
}

// hasActiveRival reports whether a single active consumer explains why a prefetcher got nothing,
// although basic.get finds messages. Each further prefetcher would wait in vain too. That concerns
// only classic queues, because a quorum queue with a single active consumer refuses basic.get.
func (r *Reader) hasActiveRival(ctx context.Context) bool {
	state, _ := broker.Count(ctx, r.Session, r.Queue) // the next read reports a failure
	return state.Consumers > 0 && r.IsClassic()
}
