package laddertest

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/confirm"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/relay"
	"github.com/rabbitladder/ladder/internal/table"
	"github.com/rabbitladder/ladder/internal/wire"
)

// Publisher returns a new publisher to this broker, with the default configuration. The publisher
// need not be closed.
func (b *Broker) Publisher() *ladder.Publisher {
	b.t.Helper()
	return b.PublisherWith(ladder.PublisherConfig{})
}

// PublisherWith returns a new publisher to this broker with the given configuration, for example to
// set Exchange or MaxMessageBytes. In config.Connection, only Logger and Observer have an effect. A
// configuration that [ladder.NewPublisher] would refuse fails the test.
func (b *Broker) PublisherWith(config ladder.PublisherConfig) *ladder.Publisher {
	b.t.Helper()
	return b.newPublisher(config, nil)
}

// newPublisher returns a publisher to this broker. A consumer, which publishes retries and failed
// messages, passes its queue as consumerQueue. Other callers pass nil.
func (b *Broker) newPublisher(config ladder.PublisherConfig, consumerQueue *queue) *ladder.Publisher {
	b.t.Helper()
	p, err := inside.Of(b.ladder).NewPublisher(b.ladder, config, sender{b, consumerQueue})
	if err != nil {
		b.t.Fatal(err)
	}
	return p
}

// A sender replaces a publisher's connection to RabbitMQ, and passes its messages to a Broker.
type sender struct {
	broker        *Broker
	consumerQueue *queue
}

// defaultFrameMax is RabbitMQ's default frame_max in bytes.
const defaultFrameMax = 128 << 10

func (s sender) Send(ctx context.Context, m *confirm.Message) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := m.Path.Fit(confirm.Peer{FrameSize: defaultFrameMax}); err != nil {
		return err
	}
	var err error
	if m.Exchange, m.Key, err = m.Path.Route(); err != nil {
		return err
	}
	m.Attempts = 1
	m.Publishing.Body = slices.Clone(m.Publishing.Body)
	key, msg := m.Key, m.Publishing
	if _, ok := wire.ExchangeInKey(key); ok {
		key, msg = m.Path.Stamp(key)
	}
	return s.broker.accept(m.Exchange, key, msg, s.consumerQueue, s.broker.originOf(ctx))
}

func (sender) Ready(ctx context.Context, _ confirm.Setup) error { return ctx.Err() }

func (sender) Ping(ctx context.Context, _ confirm.Setup) error { return ctx.Err() }

func (sender) HealthErr(confirm.Setup) error { return nil }

func (sender) Healthy(confirm.Setup) error { return nil }

// Published is a message that a publisher or a consumer sent.
type Published struct {
	// At is when the message was sent.
	At time.Time
	// Destination is where the message was published to. A retry or a failed message keeps its
	// original destination.
	Destination string
	// Queue is the consumer's queue if the message is a retry, and the consumer's failed queue if
	// the message has failed. It is empty for a message published to a destination.
	Queue string
	// Retry is true if a consumer sent the message for another attempt, or because the handler
	// returned [ladder.RetryAfter].
	Retry bool
	// Delay is the requested delay in whole milliseconds, not rounded up to units of the ladder. It
	// is zero for a failed message.
	Delay time.Duration
	// NotBefore is when the message is due, to the millisecond. For a failed message it is when the
	// last delivery was due.
	NotBefore time.Time
	// Publishing is the message as sent, with the headers and properties that the library adds. Do
	// not modify its headers or body.
	Publishing amqp.Publishing
	// Exchange is your exchange, if the message was published to one. Destination is then the
	// routing key. Exchange is empty for a retry or a failed message, which goes only to Queue.
	Exchange string
	// Deadline is the time from [ladder.WithDeadline] or from a timer, to the millisecond, or zero.
	Deadline time.Time
	// TimerKey is the message's Delivery.TimerKey.
	TimerKey string
}

// Published returns all messages sent so far, in order. That includes retries, and the messages
// that consumers sent to failed queues. It leaves out the messages of a held-back customer key (see
// ConsumerConfig.Key) that go back into the ladder without using an attempt, because their number
// is random and can be huge.
func (b *Broker) Published() []Published {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.published)
}

// accept records a published message, and adds it to the waiting messages. consumerQueue is the
// queue of the consumer that sent the message, or nil.
func (b *Broker) accept(exchange, key string, msg amqp.Publishing, consumerQueue *queue, origin relay.Origin) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	m := &message{
		due:        now,
		origin:     origin,
		exchange:   exchange,
		key:        key,
		target:     key,
		direct:     exchange == "",
		publishing: msg,
	}
	record := Published{At: now, Destination: key, Publishing: msg}
	record.Publishing.Headers = maps.Clone(msg.Headers)
	wire.RestoreOriginals(record.Publishing.Headers, &record.Publishing.ReplyTo, &record.Publishing.Type)
	if exchange == "" {
		if b.queues[key] == nil {
			return fmt.Errorf("%w: there is no queue %q", ladder.ErrUnroutable, key)
		}
		record.Queue = key
	} else {
		ladderKey := wire.LadderKey(&amqp.Delivery{RoutingKey: key, Headers: msg.Headers})
		units, destination, err := b.ladder.ParseKey(ladderKey)
		if err != nil {
			return err
		}
		m.units = units
		m.target = destination
		m.due = now.Add(time.Duration(units) * b.ladder.Config().Unit)
		m.toExchange, _ = wire.ExchangeInKey(destination)
		record.Exchange = m.toExchange
		if m.toExchange == "" {
			record.Destination = destination
		}
		if consumerQueue != nil {
			record.Queue = consumerQueue.name
			record.Retry = true
		}
	}
	if ms, ok := msg.Headers[ladder.HeaderNotBefore].(int64); ok {
		record.NotBefore = time.UnixMilli(ms)
	}
	if ms, ok := msg.Headers[ladder.HeaderDeadline].(int64); ok {
		record.Deadline = time.UnixMilli(ms)
	}
	record.TimerKey, _ = msg.Headers[ladder.HeaderTimerKey].(string)
	if exchange != "" {
		record.Delay = max(record.NotBefore.Sub(now.Truncate(time.Millisecond)), 0)
	}
	if consumerQueue != nil {
		if destination, ok := msg.Headers[ladder.HeaderDestination].(string); ok {
			record.Destination = destination
		}
	}
	switch {
	case msg.Headers[wire.HeaderDeferred] == nil:
		b.published = append(b.published, record)
	case consumerQueue != nil && consumerQueue.consumer.config.KeyLimit != nil:
		// A real consumer keeps a message until its key's turn, which can come between two units.
		m.due = record.NotBefore
	}
	b.addWaiting(m)
	return nil
}

// Enqueue puts a message into a queue, as if a plain AMQP client had published it to the default
// exchange. Enqueue adds no MessageId and no headers, and Delivery.Destination is the queue's name.
// [Broker.Published] does not list the message. Priority, CC and BCC have no effect, and Expiration
// only limits the retries (see Delivery.Expires). As with amqp091-go, an int in the headers arrives
// as an int32, and loses its upper bits. A [ladder.Publisher] sends an int as an int64.
//
// The queue must have been declared by [Broker.Consume] or [Broker.Bind]. A missing queue fails the
// test, and so do headers and properties that AMQP cannot carry.
func (b *Broker) Enqueue(queue string, msg amqp.Publishing) {
	b.t.Helper()
	b.enqueue(fmt.Sprintf("Enqueue(%q)", queue), queue, "", queue, msg)
}

// EnqueueFrom is like [Broker.Enqueue], for a message that an exchange of yours has routed to the
// queue. The handler sees the exchange and the routing key at every attempt, and the routing key is
// also the Delivery.Destination. The exchange needs no declaration and no binding, so EnqueueFrom
// does not test a consumer's Bindings; see [Broker.Consume].
func (b *Broker) EnqueueFrom(queue, exchange, routingKey string, msg amqp.Publishing) {
	b.t.Helper()
	call := fmt.Sprintf("EnqueueFrom(%q, %.40q, %.40q)", queue, exchange, routingKey)
	if longest := max(len(exchange), len(routingKey)); longest > table.MaxShortString {
		b.t.Fatalf("laddertest: %s: the exchange or the routing key has %d bytes; AMQP allows %d", call, longest, table.MaxShortString)
	}
	b.enqueue(call, queue, exchange, routingKey, msg)
}

func (b *Broker) enqueue(call, queue, exchange, key string, msg amqp.Publishing) {
	b.t.Helper()
	msg, err := copyPublishing(msg)
	if err != nil {
		b.t.Fatalf("laddertest: %s: %v", call, err)
	}
	origin := relay.Origin{Drain: b.handlerDrain()}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.queues[queue] == nil {
		b.t.Fatalf("laddertest: %s: there is no such queue: call Consume or Bind first", call)
	}
	b.addWaiting(&message{
		due:        time.Now(),
		origin:     origin,
		exchange:   exchange,
		key:        key,
		target:     queue,
		direct:     true,
		publishing: msg,
	})
}

// copyPublishing returns a copy of a message as RabbitMQ stores it, or an error if AMQP cannot
// carry the message.
func copyPublishing(msg amqp.Publishing) (amqp.Publishing, error) {
	const maxPropertyBytes = 255
	copier := table.Copier{TruncateInts: true}
	headers, err := copier.Value(msg.Headers)
	if err != nil {
		return msg, fmt.Errorf("header %w", err)
	}
	msg.Headers, _ = headers.(amqp.Table)
	if size := table.Size(msg.Headers); size > defaultFrameMax {
		return msg, fmt.Errorf("the headers have %d bytes; a frame has %d", size, defaultFrameMax)
	}
	for _, property := range []string{
		msg.ContentType, msg.ContentEncoding, msg.CorrelationId, msg.ReplyTo, msg.Expiration, msg.MessageId, msg.Type, msg.UserId, msg.AppId,
	} {
		if len(property) > maxPropertyBytes {
			return msg, fmt.Errorf("the property %.40q... has %d bytes; AMQP allows %d", property, len(property), maxPropertyBytes)
		}
	}
	delete(msg.Headers, "BCC")
	msg.Body = slices.Clone(msg.Body)
	return msg, nil
}
