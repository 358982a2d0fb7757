package broker

import amqp "github.com/rabbitmq/amqp091-go"

// DeclareLock takes a lock by declaring an exclusive queue, which the broker deletes when the
// connection closes. If another connection has the lock, the error's code is amqp.ResourceLocked.
func DeclareLock(ch *amqp.Channel, name string) error {
	_, err := ch.QueueDeclare(name, false, false, true, false, amqp.Table{"x-queue-type": "classic"})
	return err
}
