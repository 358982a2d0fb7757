package wire

import (
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// A Republished is a received message that an operator publishes again.
type Republished struct {
	Delivery    *amqp.Delivery
	Way         Way
	Destination string
	NotBefore   time.Time // when it is due; the zero time means now

	// The following fields are for ToQueue.

	Queue string
	// Received is the message as the broker delivered it to that queue.
	Received *amqp.Delivery
	// Exchange, if not "", is a fanout exchange that leads to the queue. The message then keeps the
	// routing key of Delivery.
	Exchange string
	// Incomplete lets it go without headers that could not be read.
	Incomplete bool
	// Bare sends it without the ladder's headers, through the default exchange.
	Bare bool
}

// ReplayInfix follows the ladder's name in the Exchange of a Republished message.
const ReplayInfix = ".ladder-replay-"

// IsReplay reports whether an operator of any ladder has declared an exchange for a replay.
func IsReplay(exchange string) bool { return strings.Contains(exchange, ReplayInfix) }

// A Way says where a Republished message goes.
type Way int

const (
	// ThroughLadder leads to the destination when the message is due. It keeps the ladder's headers.
	ThroughLadder Way = iota
	// ToParking leads to the parking queue at once, in a ladder of this library's format. The message
	// keeps the ladder's headers.
	ToParking
	// ToQueue leads straight into a queue, where the message begins with its first attempt.
	ToQueue
)
