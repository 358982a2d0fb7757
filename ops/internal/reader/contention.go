package reader

import (
	"context"
	"errors"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// This file handles concurrent readers of one queue. A reader's unacknowledged messages are
// invisible to other readers, so each reader waits for the others, and sets Contended if that times
// out. A lock would need more permissions, and earlier versions of this library would ignore it.

// contention is a Reader's state for waiting for other readers. The zero value never waits.
type contention struct {
	expectedLength int           // the queue's length before reading began
	MaxWait        time.Duration // how long to wait for other readers
	Contended      bool          // another reader may have hidden messages from this one
}

// ContentionTimeout is how long a reader of a whole queue waits for another reader.
const ContentionTimeout = 5 * time.Second

// AwaitOthers waits up to MaxWait until the queue has no consumer. This detects other readers,
// because a quorum queue counts any reader with unacknowledged messages as a consumer.
func (r *Reader) AwaitOthers(ctx context.Context) error {
	for end := time.Now().Add(r.MaxWait); ; {
		state, err := broker.Count(ctx, r.Session, r.Queue)
		if _, refused := broker.AsRefusal(err); err != nil && !refused && !errors.Is(err, broker.ErrUncounted) {
			return err // a refusal is ignored here, because the first read reports it
		}
		r.expectedLength = state.Messages
		r.Contended = state.Consumers > 0 || errors.Is(err, broker.ErrUncounted)
		if !r.Contended || !time.Now().Before(end) || r.isStopped() {
			return nil
		}
		if err := await.Sleep(ctx, 100*time.Millisecond); err != nil {
			return err
		}
	}
}

// get fetches one message with basic.get. If the queue is empty sooner than expected, another
// reader may have the remaining messages, so get waits up to MaxWait for them to be requeued.
func (r *Reader) get(ctx context.Context) (raw amqp.Delivery, found bool, err error) {
	for end := time.Now().Add(r.MaxWait); ; {
		err = r.Session.Call(ctx, func() (err error) {
			raw, found, err = r.Session.Channel.Get(r.Queue, false)
			return err
		})
		if err != nil || found || r.reachedCount() {
			return raw, found, err
		}
		if err := r.requeueSkipped(); err != nil {
			return raw, false, err
		}
		switch {
		case r.isStopped():
			return raw, false, nil
		case r.awaitsRedelivery():
		case r.expectedLength == 0:
			return raw, false, nil
		case r.Contended || !time.Now().Before(end):
			r.Contended = true
			return raw, false, nil
		}
		if err := await.Sleep(ctx, 100*time.Millisecond); err != nil {
			return raw, false, err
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
	// Other clients can take messages meanwhile, so wait only as long as the queue grows.
	for grown := time.Now(); countErr == nil && state.Messages < wanted && time.Since(grown) < time.Second; {
		time.Sleep(2 * time.Millisecond)
		before := state.Messages
		state, countErr = broker.Count(ctx, r.Session, r.Queue)
		if state.Messages > before {
			grown = time.Now()
		}
	}
	return state.Messages >= wanted, nil
}
