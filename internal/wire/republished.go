package wire

import (
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// A Republished is a received message that an operator publishes again.
type Republished struct {
	Delivery    *amqp.Delivery
	Way         Way
	Destination string
	NotBefore   time.Time // when it is due; the zero time means now
	Queue       string    // for ToQueue
}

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
