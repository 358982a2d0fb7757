package laddertest

import (
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/table"
)

// newDelivery returns a message as RabbitMQ would deliver it to a queue after its delay.
func newDelivery(l *ladder.Ladder, m *message, queue string) amqp.Delivery {
	headers := decodedHeaders(m.publishing.Headers)
	exchange := m.exchange
	if m.units > 0 {
		entryQueue := l.EntryQueue(queue)
		if m.toExchange != "" || queue == l.ParkingQueue() {
			entryQueue = ""
		}
		exchange = addDeaths(l, m, entryQueue, headers)
	}
	if m.toExchange != "" {
		exchange = m.toExchange // a consumer hides the exchange's entry queue, so it is left out here
	}
	timestamp := m.publishing.Timestamp
	if !timestamp.IsZero() {
		timestamp = table.Time(timestamp)
	}
	return amqp.Delivery{
		Headers:         headers,
		ContentType:     m.publishing.ContentType,
		ContentEncoding: m.publishing.ContentEncoding,
		DeliveryMode:    m.publishing.DeliveryMode,
		Priority:        m.publishing.Priority,
		CorrelationId:   m.publishing.CorrelationId,
		ReplyTo:         m.publishing.ReplyTo,
		Expiration:      m.publishing.Expiration,
		MessageId:       m.publishing.MessageId,
		Timestamp:       timestamp,
		Type:            m.publishing.Type,
		UserId:          m.publishing.UserId,
		AppId:           m.publishing.AppId,
		Exchange:        exchange,
		RoutingKey:      m.key,
		Body:            append([]byte{}, m.publishing.Body...),
	}
}

// addDeaths adds the x-death headers that RabbitMQ writes as a message expires in one level after
// another, and then in the entry queue, unless that is "". It returns the exchange that the message
// was last dead-lettered to.
func addDeaths(l *ladder.Ladder, m *message, entryQueue string, headers amqp.Table) string {
	exchange := m.exchange
	delay := time.Duration(m.units) * l.Config().Unit
	at := m.due.Add(-delay)
	var deaths []any
	expireIn := func(queue, deadLetterExchange string) {
		death := amqp.Table{
			"count":        int64(1),
			"reason":       "expired",
			"queue":        queue,
			"time":         table.Time(at),
			"exchange":     exchange,
			"routing-keys": []any{m.key},
		}
		deaths = slices.Insert(deaths, 0, any(death))
		for key, value := range map[string]string{"queue": queue, "exchange": exchange, "reason": "expired"} {
			if len(deaths) == 1 {
				headers["x-first-death-"+key] = value
			}
			headers["x-last-death-"+key] = value
		}
		exchange = deadLetterExchange
	}
	for level, wait := range l.Waits(m.units) {
		at = at.Add(wait)
		below := l.DeliveryExchange()
		if level > 0 {
			below = l.Level(level - 1)
		}
		expireIn(l.Level(level), below)
	}
	if entryQueue != "" {
		expireIn(entryQueue, entryQueue)
	}
	headers["x-death"] = deaths
	return exchange
}

// decodedHeaders returns a copy of a message's headers, as amqp091-go decodes them.
func decodedHeaders(headers amqp.Table) amqp.Table {
	copies := make(amqp.Table, len(headers))
	copier := table.Copier{Received: true}
	for name, value := range headers {
		copied, err := copier.Entry(name, value)
		if err != nil {
			panic(err) // impossible: the publisher has checked the message
		}
		copies[name] = copied
	}
	return copies
}
