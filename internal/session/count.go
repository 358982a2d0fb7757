package session

import (
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// CountTimeout is how long a declaration waits for a quorum queue to count its messages. After
// that, or at once if the queue has no leader, RabbitMQ reports 0.
const CountTimeout = 250 * time.Millisecond

// CountByReading returns the number of ready messages in a queue, or an error if the queue does not
// answer. It takes the first message and puts it back, which needs read permission.
//
// The channel then remembers the queue's type. RabbitMQ closes it over a publish to a later queue
// with the same name and another type.
func CountByReading(ch *amqp.Channel, queue string) (int, error) {
	first, found, err := ch.Get(queue, false)
	if err != nil || !found {
		return 0, err
	}
	return int(first.MessageCount) + 1, first.Nack(false, true)
}
