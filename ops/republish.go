package ops

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/reader"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

// openPublisher opens a publisher that declares nothing, and fails if the broker is unreachable.
// The publisher avoids holding queues, because messages in them could not be moved again.
func (o *Operator) openPublisher(ctx context.Context) (*ladder.Publisher, error) {
	p, err := ladder.NewPublisher(broker.Internals.WithoutHolding(o.client.Ladder), ladder.PublisherConfig{
		Connection: o.config.Connection, Passive: true, Timeout: deadline.Limit(ctx),
		MaxMessageBytes: math.MaxInt, // republish any size that the broker accepts
	})
	if err != nil {
		return nil, err
	}
	connecting, cancel := context.WithTimeout(ctx, time.Duration(len(o.client.Session.URLs))*o.client.Session.DialTimeout)
	defer cancel()
	if err := p.Ping(connecting); err != nil {
		_ = p.Close(connecting)
		return nil, broker.CutOff(ctx, err)
	}
	return p, nil
}

// settle acknowledges a message that was republished, or keeps it if that failed.
func settle(r *reader.Reader, raw amqp.Delivery, failure error, result *Result) error {
	if failure != nil {
		r.Keep(raw)
		result.addError(failure)
		return nil
	}
	result.Done++
	r.Sent(raw)
	return raw.Ack(false)
}

// settleAll calls settle for each message and its publish error. With failFast, it returns any
// error that is not the message's own fault, because the next batch would fail too.
func settleAll(r *reader.Reader, sent []wire.Republished, errs []error, result *Result, failFast bool) (failure error) {
	for i, err := range errs {
		if err != nil && failFast && !isMessageError(err) {
			failure = err
			continue
		}
		if err != nil {
			err = fmt.Errorf("%s: %w", wire.Named(sent[i].Delivery.MessageId), err)
		}
		if err := settle(r, *sent[i].Delivery, err, result); err != nil {
			return err
		}
	}
	return failure
}

// isMessageError reports whether a publish failed because of the message itself.
func isMessageError(err error) bool {
	return errors.Is(err, ladder.ErrInvalidMessage) || errors.Is(err, ladder.ErrMessageTooLarge) ||
		errors.Is(err, ladder.ErrDelayTooLong) || errors.Is(err, ladder.ErrInvalidDestination)
}

// ErrUnbound means that a message was not replayed or moved because no queue is bound to its
// destination. The message would only have been parked.
var ErrUnbound = errors.New("ladder: no queue is bound to the destination")

// resolveDestination returns the destination to publish a message to, or [ErrUnbound].
func resolveDestination(bound *snapshot.Reach, destination string, d *ladder.Delivery) (string, error) {
	destination, ok := bound.Resolve(destination, d)
	if !ok {
		return "", fmt.Errorf("%w: %s", ErrUnbound, destination)
	}
	return destination, nil
}
