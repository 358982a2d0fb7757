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

// This file finds where a failed message comes from, and what it was like there.

// originQueue returns the queue that a message failed in before it came to queue in, or "" if nothing
// reliable names one. A publisher can forge headers. On RabbitMQ 3 it can also forge entries of
// x-death, but not the first entry of a message that was dead-lettered.
func (o *Operator) originQueue(failedQueue string, raw amqp.Delivery) string {
	topology := o.client.Ladder.Topology()
	if slices.ContainsFunc(topology.Exchanges, func(e ladder.Exchange) bool { return e.Name == raw.Exchange }) {
		return "" // it came through the ladder, and x-death can be the publisher's
	}
	if queue, ok := strings.CutSuffix(failedQueue, ladder.FailedQueue("")); ok && mayLackFailureHeaders(&raw) && !slices.Contains(o.client.FailedQueues, failedQueue) {
		return queue
	}
	deaths, _ := raw.Headers["x-death"].([]any)
	named, _ := raw.Headers[ladder.HeaderFailureQueue].(string)
	// A consumer names its queue in a header and publishes the message through the default
	// exchange. After that, only the failed queue can have dead-lettered it, for example into an
	// archive.
	stored, last := raw.Exchange == "", ""
	for i, death := range deaths {
		death, _ := death.(amqp.Table)
		queue, _ := death["queue"].(string)
		stored = stored && queue == ladder.FailedQueue(named)
		// Messages that expire in a delay queue have not failed. They go to a queue in use.
		failed := isFailedQueue(failedQueue) || death["reason"] == "rejected" || death["reason"] == "delivery_limit"
		if i == 0 && failed && !slices.Contains(broker.QueueNames(topology), queue) {
			last = queue
		}
	}
	origin := ""
	// A handler of another queue may have forwarded the message with that queue's headers.
	_, forwarded := raw.Headers[wire.HeaderHandledIn]
	if named == "" || named == last || forwarded && last != "" {
		origin = last // the queue itself dead-lettered it, for example because of its delivery limit
	} else if stored {
		origin = named
	}
	if origin == failedQueue {
		return "" // it was put back by hand
	}
	return origin
}

// hasLargeHeaders reports whether a message's headers can be too large or too many to add the ladder's.
func hasLargeHeaders(d *amqp.Delivery) bool {
	const smallestFrame = 4096
	return wire.FrameSize(new(wire.PublishingOf(d))) > smallestFrame/2
}

// mayLackFailureHeaders reports whether a consumer can have stored a failed message without the ladder's headers.
func mayLackFailureHeaders(raw *amqp.Delivery) bool {
	_, cut := session.Cut(raw.Headers)
	return !cut && raw.Exchange == "" && raw.Headers["x-death"] == nil && raw.Headers[ladder.HeaderFailureQueue] == nil && hasLargeHeaders(raw)
}

// beforeDeadLettering returns a message as it was before RabbitMQ dead-lettered it into queue in. A message
// that a consumer has stored there stays as it is.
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

// parseFailed returns a message of queue in as its handler saw it. If RabbitMQ has moved it there,
// its Deaths begin with that.
func (o *Operator) parseFailed(failedQueue string, raw amqp.Delivery) *ladder.Delivery {
	d := o.client.Ladder.ParseDelivery(o.beforeDeadLettering(failedQueue, raw))
	if _, died := raw.Headers["x-death"]; died {
		d.Deaths = o.client.Ladder.ParseDelivery(raw).Deaths
	}
	return d
}
