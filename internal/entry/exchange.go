package entry

import "strings"

// A user's exchange can have an entry queue too. route.Ladder.ToExchange shows how the objects
// that this file names are connected.

const (
	// exchangeID starts the id of an exchange's Names. The exchange's name follows unchanged,
	// because consumers read it from there.
	exchangeID = "-exchange."
	// ExchangeInfix stands between the ladder's and the exchange's name in [Names.Queue].
	ExchangeInfix = Infix + exchangeID

	// exchangeAddressPrefix starts the destination of an exchange. This destination is a single
	// word, with "~" in place of each dot, so that a binding such as "#.orders.#" cannot match it.
	exchangeAddressPrefix = "ladder-exchange~"
)

// OfExchange returns the names for a user's exchange.
func OfExchange(ladder, exchange string) Names { return Names{ladder, exchangeID + exchange} }

// Exchange returns the name of the user's exchange, or "" if n belongs to a queue.
func (n Names) Exchange() string {
	if exchange, ok := strings.CutPrefix(n.id, exchangeID); ok {
		return exchange
	}
	return ""
}

// Fork names the exchange that routes each due message to both [Names.Link] and [Names.Sink].
//
// The "~" makes the name sort after other ASCII names. A broker with Mnesia restores bindings in
// the order of their exchanges when it starts, and dead-letters meanwhile. If the sink were
// reachable before the user's exchange had its bindings again, due messages would be lost.
func (n Names) Fork() string { return "~" + n.Ladder + ".exchange-fork." + n.Exchange() }

// Link names the exchange that is bound to the user's exchange.
func (n Names) Link() string { return n.Ladder + ".exchange-link." + n.Exchange() }

// Sink names the queue that accepts a copy of each due message, and discards it.
//
// An exchange has only one sink, although a deleted subscriber can then block its entry queue. The
// broker releases such a message only when a queue confirms it for the first time, so each release
// needs a queue with a new name.
func (n Names) Sink() string { return n.Ladder + ".exchange-sink." + n.Exchange() }

// ExchangeAddress returns the destination that leads to an exchange's entry queue in any ladder.
// The exchange's name must not contain "~".
func ExchangeAddress(exchange string) string {
	return exchangeAddressPrefix + strings.ReplaceAll(exchange, ".", "~")
}

// ParseExchangeAddress is the inverse of [ExchangeAddress].
func ParseExchangeAddress(destination string) (exchange string, ok bool) {
	word, ok := strings.CutPrefix(destination, exchangeAddressPrefix)
	if !ok || word == "" || strings.Contains(word, ".") {
		return "", false
	}
	return strings.ReplaceAll(word, "~", "."), true
}

// UsersExchange returns the user's exchange if name belongs to that exchange's entry queue in any
// ladder. Otherwise it returns name.
func UsersExchange(name string) string {
	if _, exchange, ok := strings.Cut(name, ExchangeInfix); ok {
		return exchange
	}
	return name
}
