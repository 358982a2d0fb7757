package session

import (
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// CountTimeout is how long RabbitMQ waits for a quorum queue's message count when it answers
// queue.declare. After this time, or at once if the queue has no leader, RabbitMQ reports 0
// messages.
const CountTimeout = 250 * time.Millisecond

// CountByReading returns the number of ready messages in a queue, or an error if the queue does not
// answer. It takes the first message and puts it back, which needs read permission.
//
// As a side effect, RabbitMQ caches the queue's type for ch. If the queue is later recreated with
// another type, publishing to the queue on ch makes RabbitMQ close ch.
func CountByReading(ch *amqp.Channel, queue string) (int, error) {
	first, found, err := ch.Get(queue, false)
	if err != nil || !found {
		return 0, err
	}
	return int(first.MessageCount) + 1, first.Nack(false, true)
}
