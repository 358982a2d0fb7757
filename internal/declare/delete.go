package declare

import (
	"context"
	"errors"
	"fmt"

	amqp "github.com/rabbitmq/amqp091-go"
)

// DeleteExchange deletes an exchange with its bindings.
func DeleteExchange(ch *amqp.Channel, name string) Step {
	return NewStep("delete exchange "+name, func() error { return ch.ExchangeDelete(name, false, false) })
}

// DeleteQueue deletes a queue with its messages.
func DeleteQueue(ch *amqp.Channel, name string) Step {
	return NewStep("delete queue "+name, func() error {
		_, err := ch.QueueDelete(name, false, false, false)
		return err
	})
}

// DeleteEmptyQueue deletes a queue that the caller has just found empty. If messages have arrived
// since, they are lost, and the step returns an error.
func DeleteEmptyQueue(ch *amqp.Channel, name string) Step {
	return NewStep("delete queue "+name, func() error {
		lost, err := ch.QueueDelete(name, false, false, false)
		if err == nil && lost > 0 {
			return fmt.Errorf("it was deleted with %d message(s) that had just arrived: stop the publishers", lost)
		}
		return err
	})
}

// CheckUnbound deletes the exchanges with if-unused, and returns errBound at the first exchange
// that has a binding. A missing exchange passes this check, whereas a passive declaration of a
// missing exchange would close the channel.
func CheckUnbound(ctx context.Context, ch *amqp.Channel, exchanges []string, errBound error) error {
	var steps []Step
	for _, name := range exchanges {
		steps = append(steps, NewStep("delete exchange "+name, func() error { return ch.ExchangeDelete(name, true, false) }))
	}
	err := Run(ctx, steps)
	if refused, ok := errors.AsType[*amqp.Error](err); ok && refused.Code == amqp.PreconditionFailed {
		return errBound
	}
	return err
}

var errPartlyRemoved = errors.New("parts of the ladder may be deleted, and `ladder declare` restores them")

// WrapPartlyRemoved appends advice on restoring a partly deleted ladder to err. It returns err
// unchanged if err is nil or already has the advice.
func WrapPartlyRemoved(err error) error {
	if err == nil || errors.Is(err, errPartlyRemoved) {
		return err
	}
	return fmt.Errorf("%w; %w", err, errPartlyRemoved)
}

// WrapJournalRemains extends a non-nil err to say that only the ladder's journal is left to delete.
func WrapJournalRemains(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w; the ladder was deleted except for its journal: remove it again", err)
}
