package wire

import (
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/entry"
)

// A message that is delayed to a user's exchange keeps its own routing key. The ladder's routing
// key, which has the delay and names the exchange, is the only element of the header CC.

// ExchangeInKey returns the user's exchange that a routing key of any ladder leads to. The key may
// lack the bits of the delay, as it does after a parked message was moved.
func ExchangeInKey(key string) (exchange string, ok bool) {
	return entry.ParseExchangeAddress(strings.TrimLeft(key, "01."))
}

// LadderCC returns the ladder's routing key in the header CC, if there is one.
func LadderCC(headers amqp.Table) (key string, ok bool) {
	if keys, _ := headers["CC"].([]any); len(keys) == 1 {
		key, _ = keys[0].(string)
		_, ok = ExchangeInKey(key)
	}
	return key, ok
}

// LadderKey returns the routing key by which a ladder has routed a message.
func LadderKey(d *amqp.Delivery) string {
	if key, ok := LadderCC(d.Headers); ok {
		return key
	}
	return d.RoutingKey
}

// LeftExchangeEntry reports whether x-death names the entry queue of a user's exchange.
func LeftExchangeEntry(headers amqp.Table) bool {
	deaths, _ := headers["x-death"].([]any)
	for _, death := range deaths {
		t, _ := death.(amqp.Table)
		if queue, _ := t["queue"].(string); strings.Contains(queue, entry.ExchangeInfix) {
			return true
		}
	}
	return false
}
