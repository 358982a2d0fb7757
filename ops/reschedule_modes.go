package ops

import (
	"context"
	"errors"
	"fmt"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/reader"
)

// A passMode is the operation that a rescheduler performs.
type passMode int

const (
	moving     passMode = iota // to another ladder
	realigning                 // within the ladder
	scanning                   // like realigning, but the caller sees each message and can stop it
)

// republishBatch republishes messages of a level, and removes those that were confirmed.
func (r *rescheduler) republishBatch(ctx context.Context, queue *reader.Cursor, level int, batch []amqp.Delivery) (failure error) {
	var messages []*waitingMessage
	var outgoing []wire.Republished
	for _, raw := range batch {
		if !queue.Admit(&raw) {
			continue
		}
		m, err := r.prepare(level, raw)
		if err == nil && r.mode != moving {
			err = r.addToPass(m, &raw, queue.Mark)
		}
		switch {
		case errors.Is(err, errAboutToExpire):
			r.result.Kept++
		case err != nil:
			r.result.addError(fmt.Errorf("%s: %w", wire.DescribeMessage(raw.MessageId), err))
		default:
			messages, outgoing = append(messages, m), append(outgoing, m.Republished)
		}
	}
	r.limiter.Spend(len(outgoing))
	for i, err := range broker.Internals.Republish(ctx, r.publisher, outgoing) {
		switch m := &outgoing[i]; {
		case err == nil:
			queue.Remove(m.Delivery)
			if r.mode != moving && m.SentTo == queue.Queue {
				queue.Copies++
			}
			messages[i].LostUserID = m.LostUserID
			r.count(messages[i])
		case errors.Is(err, wire.ErrUserID):
			failure = describeUnsent(m, err)
		case m.Target == wire.ToStopped && (errors.Is(err, ladder.ErrNacked) || errors.Is(err, ladder.ErrUnroutable)):
			failure = fmt.Errorf("queue %s is full, down or deleted: %w", r.to.client.Ladder.StoppedQueue(), err)
		case isMessageError(err):
			r.result.addError(describeUnsent(m, err))
		default:
			failure = err // the next batch would fail too
		}
	}
	return failure
}

// addToPass prepares a message that stays in its ladder. An error says why it must be put back.
func (r *rescheduler) addToPass(m *waitingMessage, raw *amqp.Delivery, mark string) error {
	earlier, _ := raw.Headers[wire.HeaderPass].(string)
	if m.isCopy = strings.HasPrefix(earlier, r.pass); r.mode == scanning && !m.isCopy {
		r.scan.judge(m)
	}
	switch {
	case m.Target == wire.ToStopped:
	case m.hasDueTime:
		m.Delivery.Headers[wire.HeaderPass] = mark
	default:
		return errInvalidNotBefore
	}
	return nil
}

// count adds a message to the result, once the broker has confirmed its copy.
func (r *rescheduler) count(m *waitingMessage) {
	switch {
	case m.isCopy:
	case r.mode == scanning:
		r.scan.record(m, &r.result)
	default:
		r.result.addDone(&m.Republished)
	}
}
