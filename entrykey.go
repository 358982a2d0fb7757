package ladder

import (
	"maps"
	"slices"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/wire"
)

// An entry queue's name ends with that of its queue, so a policy for the user's queue can match
// both. If the policy has a dead-letter-routing-key, the entry queue replaces the routing key of
// each message. This file restores the key from x-death. Package ops does the same for messages
// that were parked because a level has replaced their key.

// restoreEntryKeys returns a message as if no entry queue had replaced its routing key. If another
// queue has dead-lettered the message since, only that queue's record in x-death changes, because
// the queue may have set the present key.
func (l *Ladder) restoreEntryKeys(d amqp.Delivery) amqp.Delivery {
	d.RoutingKey = l.keyBeforeEntry(d.Exchange, d.RoutingKey, d.Headers)
	records, _ := d.Headers["x-death"].([]any)
	for i, record := range records {
		t, _ := record.(amqp.Table)
		exchange, _ := t["exchange"].(string)
		if !strings.Contains(exchange, entry.Infix) {
			continue
		}
		death := wire.ParseDeath(t)
		if len(death.RoutingKeys) == 0 {
			continue
		}
		if key := l.keyBeforeEntry(exchange, death.RoutingKeys[0], d.Headers); key != death.RoutingKeys[0] {
			death.RoutingKeys[0] = key
			restored := slices.Clone(records)
			restored[i] = death.Table()
			d.Headers = maps.Clone(d.Headers)
			d.Headers["x-death"] = restored
			break // the latest record decides the destination
		}
	}
	return d
}

// keyBeforeEntry takes the exchange and the routing key with which a message has reached a queue.
// If the message came from an entry queue, keyBeforeEntry returns the key that it had there.
//
// An entry queue's exchange is internal, so no publisher can use it. If the key has enough words to
// have passed the ladder's bindings, x-death is ignored, because RabbitMQ 3 keeps forged records.
func (l *Ladder) keyBeforeEntry(exchange, key string, headers amqp.Table) string {
	if !strings.Contains(exchange, entry.Infix) {
		return key
	}
	levels := l.config.Levels
	if !l.ownsExchange(exchange) {
		_, levels = l.otherLadder(exchange)
	}
	hasBits := strings.Count(key, ".") >= levels
	if hasBits {
		return key
	}
	if death, ok := wire.DeathIn(headers, exchange); ok && len(death.RoutingKeys) > 0 {
		return death.RoutingKeys[0]
	}
	return key
}

// ladderKey is like [wire.LadderKey], but undoes the change of an entry queue.
func (l *Ladder) ladderKey(raw *amqp.Delivery) string {
	if key, ok := wire.LadderCC(raw.Headers); ok {
		return key
	}
	return l.keyBeforeEntry(raw.Exchange, raw.RoutingKey, raw.Headers)
}
