package broker

import (
	"context"
	"errors"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/session"
)

// ErrUncounted means that a queue did not report its depth.
var ErrUncounted = errors.New("the queue does not answer")

// The patience with queues that do not answer.
const (
	MaxCountAttempts  = 6 // how often a slow queue is asked
	MaxTimedOutQueues = 3 // after so many silent queues, an inspection asks no others
)

// DeclarePassively returns the numbers of a queue. late is true if the broker may have stopped
// waiting for them.
func DeclarePassively(ctx context.Context, sess *session.Session, queue string) (state amqp.Queue, late bool, err error) {
	start := time.Now()
	err = sess.Do(ctx, func(ch *amqp.Channel) (err error) {
		roundTrip := time.Since(start) // of opening the channel
		state, err = ch.QueueDeclarePassive(queue, true, false, false, false, nil)
		late = time.Since(start)-roundTrip >= max(session.CountTimeout, roundTrip+session.CountTimeout/2)
		return err
	})
	return state, late, err
}

// Count returns the numbers of a queue, or ErrUncounted. A busy quorum queue reports zeros.
func Count(ctx context.Context, sess *session.Session, queue string) (amqp.Queue, error) {
	for range MaxCountAttempts {
		if state, late, err := DeclarePassively(ctx, sess, queue); err != nil || !late || state.Messages+state.Consumers > 0 {
			return state, err
		}
	}
	return amqp.Queue{}, ErrUncounted
}

// DepthOf returns the number of ready messages that a passive declaration reports.
func DepthOf(ctx context.Context, sess *session.Session, queue string) (int64, error) {
	state, _, err := DeclarePassively(ctx, sess, queue)
	return int64(state.Messages), err
}
