package snapshot

import (
	"context"
	"errors"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// FindEmpty returns the set of the given queues that have no messages, not even with a reader. The
// set has only quorum queues, because only they count each reader with messages as a consumer.
// FindEmpty ends the session if a read times out.
func FindEmpty(ctx context.Context, client *broker.Client, sess *session.Session, s *Snapshot, queues []string) map[string]bool {
	// AMQP also shows zeros for a queue without a leader, and for messages in a delayed retry.
	mayHaveMessages := func(name string) bool {
		q := s.Queue[name]
		seemsEmpty := q.Messages != nil && isIdle(q)
		return s.Quorum[name].Leader == "" || !seemsEmpty || s.DelaysRequeues(q)
	}
	candidates := slices.DeleteFunc(slices.Clone(queues), mayHaveMessages)
	empty := map[string]bool{}
	var toConfirm []string
	for name, state := range newCounter(ctx, client, sess, s, candidates).answers {
		switch {
		case state.Messages+state.Consumers > 0:
		case s.UnsafeToRead(s.Queue[name]): // a message could arrive just before the read
			empty[name] = true
		default:
			toConfirm = append(toConfirm, name)
		}
	}
	for batch := range slices.Chunk(toConfirm, confirmBatchSize) {
		if confirmEmpty(ctx, sess, batch) != nil {
			break
		}
		for _, name := range batch {
			empty[name] = true
		}
	}
	return empty
}

const (
	confirmBatchSize = 128
	confirmTimeout   = 3 * time.Second
)

var errHasMessage = errors.New("a queue has a message")

// confirmEmpty returns nil if a read of each queue finds nothing. The management API does not always
// show that a queue has stopped, but reading that queue fails.
func confirmEmpty(ctx context.Context, sess *session.Session, queues []string) error {
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	return sess.Pipeline(ctx, func(ch *amqp.Channel, _ bool) error {
		return broker.Overlap(queues, func(name string) error {
			message, found, err := ch.Get(name, false)
			if found {
				return errors.Join(errHasMessage, message.Nack(false, true))
			}
			return err
		})
	})
}
