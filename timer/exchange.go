package timer

import (
	"fmt"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
)

// exchangePrefix starts the destinations of [ToExchange], which are stored and must never change.
// No ordinary destination can have the word "#", so the two kinds cannot be confused.
// That word is not the first, because a shell would take it for the start of a comment.
const exchangePrefix = "exchange.#."

// ToExchange returns the destination for timers and schedules that go to an exchange of yours, such
// as "exchange.#.events~order.expired". Use it wherever this package takes a destination. A handler
// sees the exchange and the routing key, which is also its Delivery.Destination.
//
// The rules of [ladder.PublisherConfig].Exchange apply, so a message that matches no binding is
// dropped. If the name or the routing key is invalid for every ladder, the methods of [Timers]
// return [ladder.ErrInvalidDestination]. While the exchange is missing, relays keep trying.
func ToExchange(exchange, routingKey string) string {
	if strings.Contains(exchange, "~") {
		exchange = "~" + exchange // makes the destination invalid, or it would name another exchange
	}
	return exchangePrefix + exchange + "~" + routingKey
}

// splitDestination is the inverse of [ToExchange]. For any other destination, it returns no
// exchange and that destination.
func splitDestination(destination string) (exchange, routingKey string) {
	rest, hasPrefix := strings.CutPrefix(destination, exchangePrefix)
	if exchange, routingKey, ok := strings.Cut(rest, "~"); hasPrefix && ok && exchange != "" {
		return exchange, routingKey
	}
	return "", destination
}

// toExchanges is the publish option that makes a publisher understand [ToExchange].
var toExchanges = inside.Of(largestLadder).SplitDestinations(splitDestination)

// checkRoute checks a destination as far as that is possible without the relay's ladder.
func checkRoute(destination string) error {
	if !strings.HasPrefix(destination, exchangePrefix) {
		_, err := largestLadder.BindingKey(destination)
		return err
	}
	exchange, routingKey := splitDestination(destination)
	if exchange == "" {
		return fmt.Errorf(`%w %.300q: must be %sNAME~KEY, and the exchange's name must not be empty or contain "~"`, ladder.ErrInvalidDestination, destination, exchangePrefix)
	}
	if err := inside.Of(largestLadder).CheckExchange(largestLadder, exchange); err != nil {
		return fmt.Errorf("%w: %w", ladder.ErrInvalidDestination, err)
	}
	words := strings.Split(routingKey, ".")
	tooLong := len(routingKey) > maxKeyBytes || len(words) > largestLadder.Config().Levels
	if tooLong || slices.Contains(words, "*") {
		return fmt.Errorf(`%w: routing key %.300q: must have at most %d bytes, no more words than the ladder has levels, and no word "*"`, ladder.ErrInvalidDestination, routingKey, maxKeyBytes)
	}
	return nil
}

// checkPublisher refuses a publisher with an Exchange. Relays share their tables, so the place that
// a timer goes to must not depend on the relay that sends it.
func checkPublisher(publisher *ladder.Publisher) error {
	if exchange := inside.Of(largestLadder).ExchangeOf(publisher); exchange != "" {
		return fmt.Errorf("%w: a relay's publisher must have no Exchange; give the timers the destination timer.ToExchange(%q, key) instead", ladder.ErrInvalidConfig, exchange)
	}
	return nil
}
