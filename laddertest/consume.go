package laddertest

import (
	"errors"
	"math"
	"slices"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/consume"
	"github.com/rabbitladder/ladder/internal/inside"
)

type consumer struct {
	config          ladder.ConsumerConfig
	worker          consume.Worker
	lastDeliveryTag uint64
}

// Consume adds a consumer that behaves like [ladder.Consumer.Run]. It declares config.Queue and the
// queue for failed messages, and binds config.Queue to config.Destinations. The handler is called
// later, when the test delivers messages, for example with [Broker.Drain].
//
// Consume also makes config.Bindings. To test them, publish with a [Broker.PublisherWith] that has
// the Exchange. No exchange is ever missing. It routes by the Kind that any consumer gives it, or
// like a topic exchange if none does. RabbitMQ's own exchanges, such as amq.direct, have their
// usual types.
//
// The consumer honors Retry, FailedQueue, HandlerTimeout, RateLimit, MaxAge, Connection.Logger and
// Connection.Observer. It pauses after [ladder.Unavailable] and enforces [ladder.WithDeadline], as a
// real consumer does. The other fields about connections and concurrency are ignored, and URLs are
// not needed. Even if Passive is set, Consume creates the queues and the binding for retries. Bind a
// passive consumer's destinations with [Broker.Bind].
//
// If Key is set, Unavailable holds back only the message's customer key. That key's messages are
// then deferred: they wait in the ladder for a random time, without an attempt. Handlers run one at
// a time, so a test cannot show how keys share them, and a handler that sleeps delays all keys. The
// consumer keeps to the rates of KeyLimit, and defers the messages beyond them, which lose their
// order.
//
// A configuration that [ladder.NewConsumer] would refuse fails the test, and so does a second
// consumer of one queue.
func (b *Broker) Consume(config ladder.ConsumerConfig, handler ladder.Handler) {
	b.t.Helper()
	if handler == nil {
		b.t.Fatalf("laddertest: Consume(%q): the handler is nil", config.Queue)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.routeDue()
	q := b.declareQueue(config.Queue)
	if q.consumer != nil {
		b.t.Fatalf("laddertest: Consume(%q): the queue has a consumer already", config.Queue)
	}
	publisher := b.newPublisher(ladder.PublisherConfig{MaxMessageBytes: math.MaxInt}, q)
	worker, config, err := inside.Of(b.ladder).NewWorker(b.ladder, config, b.withRollback(handler), publisher)
	if err != nil {
		b.t.Fatal(err)
	}
	q.consumer = &consumer{config: config, worker: worker}
	b.declareQueue(config.FailedQueue)
	b.bind(q, b.ladder.RetryDestination(config.Queue))
	for _, destination := range config.Destinations {
		b.bind(q, destination)
	}
	for _, binding := range config.Bindings {
		b.addBinding(q, binding)
	}
}

func (b *Broker) deliver(q *queue, e *entry) (deferred bool) {
	c := q.consumer
	b.mu.Lock()
	q.entries = q.entries[1:]
	c.lastDeliveryTag++
	raw := e.raw
	b.mu.Unlock()
	raw.ConsumerTag = "ladder-1-1"
	raw.DeliveryTag = c.lastDeliveryTag
	raw.Acknowledger = &acknowledger{b, q, e}
	raw.Redelivered = e.deliveryCount > 0
	raw.Headers = decodedHeaders(raw.Headers)
	raw.Body = append([]byte{}, raw.Body...)
	if e.deliveryCount > 0 && c.config.QueueArguments["x-queue-type"] == string(ladder.Quorum) {
		raw.Headers["x-delivery-count"] = int64(e.deliveryCount)
	}
	e.deliveryCount++
	end := b.beginHandlerCall(e)
	defer end()
	return c.worker.Handle(b.t.Context(), raw)
}

// LoseAcks drops the next n acknowledgements, as if the connection were lost after the handler
// returned. Each affected message is delivered again at once, with Delivery.Redelivered set. If the
// consumer had already sent a copy for a retry or to the queue for failed messages, the message
// exists twice, as with RabbitMQ. The observer is told [ladder.OutcomeLost]. A deferral has an
// acknowledgement too, but the observer is not told if that is lost.
//
// A repeated delivery can lose its acknowledgement too. So LoseAcks(2) delivers one message three
// times, and not two messages twice.
func (b *Broker) LoseAcks(n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.acksToLose = n
}

var errAckLost = errors.New("laddertest: acknowledgement lost by Broker.LoseAcks")

type acknowledger struct {
	broker *Broker
	queue  *queue
	*entry
}

func (d *acknowledger) Ack(uint64, bool) error {
	d.broker.mu.Lock()
	defer d.broker.mu.Unlock()
	if d.broker.acksToLose == 0 {
		return nil
	}
	d.broker.acksToLose--
	d.requeue()
	return errAckLost
}

func (d *acknowledger) Nack(uint64, bool, bool) error {
	d.broker.mu.Lock()
	defer d.broker.mu.Unlock()
	d.requeue()
	return nil
}

func (d *acknowledger) Reject(tag uint64, requeue bool) error { return d.Nack(tag, false, requeue) }

func (d *acknowledger) requeue() { d.queue.entries = slices.Insert(d.queue.entries, 0, d.entry) }
