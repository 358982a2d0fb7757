package ops

import (
	"maps"
	"slices"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// originQueue returns the queue in which a message failed, or "" if no reliable header names it. A
// publisher can forge headers. On RabbitMQ 3 it can also forge entries of x-death, but not the
// first entry of a message that was dead-lettered.
func (o *Operator) originQueue(failedQueue string, raw amqp.Delivery) string {
	topology := o.client.Ladder.Topology()
	if slices.ContainsFunc(topology.Exchanges, func(e ladder.Exchange) bool { return e.Name == raw.Exchange }) {
		return "" // the ladder delivered the message here, so its x-death may be forged
	}
	if queue, ok := strings.CutSuffix(failedQueue, ladder.FailedQueue("")); ok && mayLackFailureHeaders(&raw) && !slices.Contains(o.client.FailedQueues, failedQueue) {
		return queue
	}
	deaths, _ := raw.Headers["x-death"].([]any)
	named, _ := raw.Headers[ladder.HeaderFailureQueue].(string)
	// A consumer that stores a failed message names its queue in a header, and publishes through
	// the default exchange. So the header is trusted only if all x-death entries come from that
	// queue's failed queue, which may dead-letter into an archive.
	stored, last := raw.Exchange == "", ""
	for i, death := range deaths {
		death, _ := death.(amqp.Table)
		queue, _ := death["queue"].(string)
		stored = stored && queue == ladder.FailedQueue(named)
		// Expiry counts as a failure only if it led into a failed queue, because delay queues also
		// expire messages.
		failed := isFailedQueue(failedQueue) || death["reason"] == "rejected" || death["reason"] == "delivery_limit"
		if i == 0 && failed && !slices.Contains(broker.QueueNames(topology), queue) {
			last = queue
		}
	}
	origin := ""
	// A handler of another queue may have forwarded the message with that queue's headers.
	_, forwarded := raw.Headers[wire.HeaderHandledIn]
	if named == "" || named == last || forwarded && last != "" {
		origin = last // RabbitMQ dead-lettered the message, for example at a delivery limit
	} else if stored {
		origin = named
	}
	if origin == failedQueue {
		return "" // someone has moved the message back to the queue that it failed in
	}
	return origin
}

// hasLargeHeaders reports whether a message's headers may leave no room for the ladder's headers.
func hasLargeHeaders(d *amqp.Delivery) bool {
	const smallestFrame = 4096
	return wire.FrameSize(new(wire.PublishingOf(d))) > smallestFrame/2
}

// mayLackFailureHeaders reports whether raw looks like a failed message that a consumer stored
// without the ladder's headers, because they did not fit.
func mayLackFailureHeaders(raw *amqp.Delivery) bool {
	_, cut := session.Cut(raw.Headers)
	return !cut && raw.Exchange == "" && raw.Headers["x-death"] == nil && raw.Headers[ladder.HeaderFailureQueue] == nil && hasLargeHeaders(raw)
}

// beforeDeadLettering restores the exchange, routing key and x-death that a message had before
// RabbitMQ dead-lettered it into failedQueue. A message that a consumer stored is not changed.
func (o *Operator) beforeDeadLettering(failedQueue string, raw amqp.Delivery) amqp.Delivery {
	deaths := wire.Deaths(raw.Headers)
	if len(deaths) == 0 || len(deaths[0].RoutingKeys) == 0 || o.originQueue(failedQueue, raw) == "" {
		return raw
	}
	list, _ := raw.Headers["x-death"].([]any)
	raw.Headers = maps.Clone(raw.Headers)
	raw.Headers["x-death"], raw.Exchange, raw.RoutingKey = list[1:], deaths[0].Exchange, deaths[0].RoutingKeys[0]
	return raw
}

// parseFailed returns a failed message as its handler saw it. If RabbitMQ dead-lettered the message
// into failedQueue, that event is the first of its Deaths.
func (o *Operator) parseFailed(failedQueue string, raw amqp.Delivery) *ladder.Delivery {
	d := o.client.Ladder.ParseDelivery(o.beforeDeadLettering(failedQueue, raw))
	if _, died := raw.Headers["x-death"]; died {
		d.Deaths = o.client.Ladder.ParseDelivery(raw).Deaths
	}
	return d
}
