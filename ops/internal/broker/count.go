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

// Limits for counting queues that do not answer.
const (
	MaxCountAttempts  = 6 // for each queue
	MaxTimedOutQueues = 3 // after this many queues have timed out, an inspection skips the rest
)

// DeclarePassively returns a queue's message and consumer counts. The broker reports zeros if the
// queue does not answer it in time. The boolean is true if the reply was slow enough for that.
func DeclarePassively(ctx context.Context, sess *session.Session, queue string) (state amqp.Queue, late bool, err error) {
	start := time.Now()
	err = sess.Do(ctx, func(ch *amqp.Channel) (err error) {
		roundTrip := time.Since(start) // the time that opening the channel took
		state, err = ch.QueueDeclarePassive(queue, true, false, false, false, nil)
		late = isLate(time.Since(start)-roundTrip, roundTrip)
		return err
	})
	return state, late, err
}

// isLate reports whether a reply took so long that the broker may have given up on the queue.
func isLate(took, roundTrip time.Duration) bool {
	return took >= max(session.CountTimeout, roundTrip+session.CountTimeout/2)
}

// Count returns a queue's message and consumer counts. It retries a late reply of zeros, which a
// busy quorum queue can cause. If all attempts end that way, it returns ErrUncounted.
//
// The first attempt reuses a channel, and so takes one round trip. The others measure the round
// trip anew, because the network may have become slower.
func Count(ctx context.Context, sess *session.Session, queue string) (amqp.Queue, error) {
	ask := declareOnIdleChannel
	for range MaxCountAttempts {
		if state, late, err := ask(ctx, sess, queue); err != nil || !late || state.Messages+state.Consumers > 0 {
			return state, err
		}
		ask = DeclarePassively
	}
	return amqp.Queue{}, ErrUncounted
}

// declareOnIdleChannel is like [DeclarePassively], but leaves its channel open for the next call.
func declareOnIdleChannel(ctx context.Context, sess *session.Session, queue string) (state amqp.Queue, late bool, err error) {
	err = sess.Pipeline(ctx, func(ch *amqp.Channel, _ bool) (err error) {
		asked := time.Now()
		state, err = ch.QueueDeclarePassive(queue, true, false, false, false, nil)
		late = isLate(time.Since(asked), sess.RoundTrip())
		return err
	})
	return state, late, err
}

// DepthOf returns the number of ready messages that a passive declaration reports.
func DepthOf(ctx context.Context, sess *session.Session, queue string) (int64, error) {
	state, _, err := DeclarePassively(ctx, sess, queue)
	return int64(state.Messages), err
}
