package broker

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/session"
)

const (
	// countBatchSize is how many queues CountAll asks for in one round trip. The broker answers them
	// one by one, and the last answer must not be late.
	countBatchSize = 64
	// countBatchTimeout is how long CountAll waits for a batch, apart from its round trips.
	countBatchTimeout = time.Second
	// CountAll waits longer while answers keep coming within trickleInterval, as they do on a narrow
	// line. The caller's next count would wait behind the batch there, and its queue would get the
	// blame. Queues that do not answer cause longer intervals.
	trickleInterval = session.CountTimeout * 4 / 5
	// With fewer channels than minBatchChannels, a batch that hangs would block all other calls.
	minBatchChannels = 8
)

// CountAll returns the message and consumer counts of many queues, by name. It takes one round trip
// for each batch, on one channel.
//
// The result has only answers that are beyond doubt. CountAll gives up at the first refusal or
// silence, and leaves the session open. The caller can therefore ask for the other queues singly,
// and learn what is wrong with them. A batch that hangs keeps its channel meanwhile.
func CountAll(ctx context.Context, sess *session.Session, queues []string) map[string]amqp.Queue {
	counted := map[string]amqp.Queue{}
	if limit, _ := sess.ChannelLimit(); limit < minBatchChannels {
		return counted
	}
	isCounted := func(name string) bool {
		_, ok := counted[name]
		return ok
	}
	for batch := range slices.Chunk(queues, countBatchSize) {
		for len(batch) > 0 {
			answers, err := countBatch(ctx, sess, batch)
			for _, state := range answers {
				counted[state.Name] = state
			}
			if err != nil || !slices.ContainsFunc(batch, isCounted) {
				return counted
			}
			// One slow queue makes the answers behind its own late too, so ask again for those.
			batch = slices.DeleteFunc(slices.Clone(batch), isCounted)
		}
	}
	return counted
}

var errSlowBatch = errors.New("the batch is slow")

// countBatch returns the clear answers. After an error, the calls for the other queues can go on
// until the broker answers them or the session ends.
func countBatch(ctx context.Context, sess *session.Session, queues []string) (counted []amqp.Queue, err error) {
	answers := make(chan countAnswer, len(queues))
	waitForBatch := Start(nil, func() error {
		defer close(answers)
		return sess.PipelineBestEffort(ctx, func(ch *amqp.Channel, _ bool) error {
			return declareTogether(ch, queues, sess.RoundTrip(), answers)
		})
	})
	end := time.Now().Add(countBatchTimeout + 2*sess.RoundTrip())
	for {
		select {
		case answer, isOpen := <-answers:
			switch {
			case !isOpen && time.Now().After(end):
				return counted, errSlowBatch
			case !isOpen:
				return counted, waitForBatch()
			case answer.Messages > 0 || !answer.isLate:
				counted = append(counted, answer.Queue)
			}
		case <-time.After(max(time.Until(end), trickleInterval)):
			return counted, errSlowBatch
		case <-ctx.Done():
			return counted, ctx.Err()
		}
	}
}

// A countAnswer names its queue.
type countAnswer struct {
	amqp.Queue
	isLate bool
}

func declareTogether(ch *amqp.Channel, queues []string, roundTrip time.Duration, answers chan<- countAnswer) error {
	asked := time.Now()
	return Overlap(queues, func(name string) error {
		state, err := ch.QueueDeclarePassive(name, true, false, false, false, nil)
		if err == nil {
			answers <- countAnswer{state, isLate(time.Since(asked), roundTrip)}
		}
		return err
	})
}

// Overlap makes a call for each queue at once, so that calls on one channel share a round trip. It
// returns one of their errors. The calls get each other's answers and errors, so they must all be of
// one kind. amqp091-go does not promise that calls may overlap, so the tests of CountAll check that.
//
// A refusal can close the channel while calls are still being sent. The session drops their frames,
// which would otherwise make the broker close the connection.
//
// Round trips matter, because an operator's laptop can be 100 ms from the broker. More channels
// would exceed a user's limits. The checks before a deletion still count each queue singly.
func Overlap(queues []string, call func(queue string) error) error {
	waits := make([]func() error, len(queues))
	for i, name := range queues {
		waits[i] = Start(nil, func() error { return call(name) })
	}
	errs := make([]error, len(queues))
	for i, wait := range waits {
		errs[i] = wait()
	}
	return cmp.Or(errs...)
}
