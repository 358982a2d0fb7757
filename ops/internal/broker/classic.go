package broker

import (
	"errors"
	"fmt"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"
)

// ErrClassicDisabled means that the broker has refused a classic queue, and has closed the
// connection. Work that can do without the queue needs a new session.
var ErrClassicDisabled = errors.New("this operation needs a temporary classic queue: set queue_types.classic.enabled = true on the broker")

// DeclareLock takes a lock by declaring an exclusive queue, which the broker deletes when the
// connection closes. If another connection has the lock, the error's code is amqp.ResourceLocked.
func DeclareLock(ch *amqp.Channel, name string) error {
	_, err := ch.QueueDeclare(name, false, false, true, false, amqp.Table{"x-queue-type": "classic"})
	return ExplainClassic(err)
}

// ExplainClassic takes the error of a classic queue's declaration, and adds [ErrClassicDisabled] if
// that is the cause.
func ExplainClassic(err error) error {
	closed, ok := errors.AsType[*amqp.Error](err)
	if !ok || !strings.HasPrefix(closed.Reason, "INTERNAL_ERROR - Cannot declare a queue") {
		return err
	}
	isDisabled := strings.HasSuffix(closed.Reason, "the corresponding feature flag is disabled")
	isTruncated := strings.HasSuffix(closed.Reason, "...") // by long names
	if !isDisabled && !isTruncated {
		return err
	}
	return fmt.Errorf("%w; %w", err, ErrClassicDisabled)
}
