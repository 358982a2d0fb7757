// Package ladderwatermill is a Watermill Pub/Sub on a ladder. It delays messages, and retries
// nacked messages with growing delays.
//
//	publisher, err := ladderwatermill.NewPublisher(l, ladder.PublisherConfig{Connection: rabbit})
//	subscriber, err := ladderwatermill.NewSubscriber(l, "billing", ladder.ConsumerConfig{Connection: rabbit})
//
// A Watermill topic is a ladder destination. To delay a message, use Watermill's components/delay.
// To set the delay of a retry, use Watermill's middleware.DelayOnError. See docs/watermill.md in
// the repository for a guide.
package ladderwatermill

import (
	"context"
	"fmt"
	"time"

	"github.com/ThreeDotsLabs/watermill/components/delay"
	"github.com/ThreeDotsLabs/watermill/message"
	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
)

// A Publisher is a message.Publisher that sends messages through a ladder.
type Publisher struct {
	publisher *ladder.Publisher
}

// NewPublisher returns a publisher. Configuration and errors are those of [ladder.NewPublisher].
// Create a publisher for each handler of a Router, because the Router closes the publisher when the
// handler stops. Publishers with the same config.Connection share one AMQP connection.
//
// If config.Exchange is set, messages go to that exchange, with the topic as their routing key. A
// [Subscriber] does not bind its queue to that exchange.
func NewPublisher(l *ladder.Ladder, config ladder.PublisherConfig) (*Publisher, error) {
	publisher, err := ladder.NewPublisher(l, config)
	if err != nil {
		return nil, err
	}
	return &Publisher{publisher}, nil
}

// Publish sends messages to a topic, one after the other, and returns nil when the broker has
// confirmed all of them. It stops at the first error. See [ladder.Publisher.PublishDelayed] for the
// possible errors.
//
// The message's UUID becomes its MessageId, and its metadata become string headers, except for keys
// that begin with "ladder-". Set the delay with Watermill's components/delay. Publish sends a
// message even if its context has ended, because middleware.Timeout cancels the context of a
// message that a handler passes on.
func (p *Publisher) Publish(topic string, messages ...*message.Message) error {
	for _, m := range messages {
		wait, err := delayOf(m.Metadata)
		if err != nil {
			return fmt.Errorf("%w, of message %s", err, m.UUID)
		}
		headers := make(amqp.Table, len(m.Metadata))
		for key, value := range m.Metadata {
			headers[key] = value
		}
		msg := amqp.Publishing{MessageId: m.UUID, Headers: headers, Body: m.Payload}
		if err := p.publish(context.WithoutCancel(m.Context()), topic, wait, msg); err != nil {
			return err
		}
	}
	return nil
}

func (p *Publisher) publish(ctx context.Context, topic string, wait time.Duration, msg amqp.Publishing) error {
	// A wait with a fraction of a millisecond was computed from an instant. It can be short in a correct
	// program, and PublishDelayed would log that.
	if wait%time.Millisecond != 0 {
		return p.publisher.PublishAt(ctx, topic, time.Now().Add(wait), msg)
	}
	return p.publisher.PublishDelayed(ctx, topic, wait, msg)
}

// Close waits for publishes in progress. Later calls of Publish fail.
func (p *Publisher) Close() error { return p.publisher.Close(context.Background()) }

// delayOf returns the delay in a message's metadata, which can hold both a due time and a duration.
// Neither is exact: the due time is truncated to seconds, and part of the duration has already
// passed. The due time plus a second is never too early, and neither is the full duration from now,
// so delayOf uses the earlier of these two.
func delayOf(metadata message.Metadata) (time.Duration, error) {
	until := metadata.Get(delay.DelayedUntilKey)
	duration := metadata.Get(delay.DelayedForKey)
	if until == "" && duration == "" {
		return 0, nil
	}
	wait := time.Duration(1<<63 - 1)
	if until != "" {
		instant, err := time.Parse(time.RFC3339, until)
		if err != nil {
			return 0, fmt.Errorf("%w: metadata %s %q: must be a time in RFC 3339 format", ladder.ErrInvalidMessage, delay.DelayedUntilKey, until)
		}
		wait = time.Until(instant.Add(time.Second))
	}
	if duration != "" {
		d, err := time.ParseDuration(duration)
		if err != nil {
			return 0, fmt.Errorf("%w: metadata %s %q: must be a duration, such as 1m30s", ladder.ErrInvalidMessage, delay.DelayedForKey, duration)
		}
		wait = min(wait, d)
	}
	return max(wait, 0), nil
}
