package timer

import (
	"fmt"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/inside"
	"github.com/rabbitladder/ladder/internal/text/timerroute"
)

// ToExchange returns the destination for timers and schedules that go to an exchange of yours, such
// as "exchange.#.events~order.expired". Use it wherever this package takes a destination. A handler
// sees the exchange and the routing key, which is also its Delivery.Destination.
//
// The rules of [ladder.PublisherConfig].Exchange apply, so a message that matches no binding is
// dropped. If the name or the routing key is invalid for every ladder, the methods of [Timers]
// return [ladder.ErrInvalidDestination]. While the exchange is missing, relays keep trying.
func ToExchange(exchange, routingKey string) string {
	return timerroute.Join(exchange, routingKey)
}

// toExchanges is the publish option that makes a publisher understand [ToExchange].
var toExchanges = inside.Of(largestLadder).SplitDestinations(timerroute.Split)

// checkRoute checks a destination as far as that is possible without the relay's ladder.
func checkRoute(destination string) error {
	if !strings.HasPrefix(destination, timerroute.Prefix) {
		_, err := largestLadder.BindingKey(destination)
		return err
	}
	exchange, routingKey := timerroute.Split(destination)
	if exchange == "" {
		return fmt.Errorf(`%w %.300q: must be %sNAME~KEY, and the exchange's name must not be empty or contain "~"`, ladder.ErrInvalidDestination, destination, timerroute.Prefix)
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
