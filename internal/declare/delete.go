package declare

import (
	"context"
	"errors"
	"fmt"

	amqp "github.com/rabbitmq/amqp091-go"
)

// DeleteExchange deletes an exchange with its bindings.
func DeleteExchange(ch *amqp.Channel, name string) Step {
	return Named("delete exchange "+name, func() error { return ch.ExchangeDelete(name, false, false) })
}

// DeleteQueue deletes a queue with its messages.
func DeleteQueue(ch *amqp.Channel, name string) Step {
	return Named("delete queue "+name, func() error {
		_, err := ch.QueueDelete(name, false, false, false)
		return err
	})
}

// DeleteEmptyQueue deletes a queue that was just empty, and fails if it no longer was.
func DeleteEmptyQueue(ch *amqp.Channel, name string) Step {
	return Named("delete queue "+name, func() error {
		lost, err := ch.QueueDelete(name, false, false, false)
		if err == nil && lost > 0 {
			return fmt.Errorf("it was deleted with %d message(s) that had just arrived: stop the publishers", lost)
		}
		return err
	})
}

// CheckUnbound returns bound if one of the exchanges has a binding. It deletes each "if unused",
// which succeeds for a missing exchange. A passive declaration would close the channel.
func CheckUnbound(ctx context.Context, ch *amqp.Channel, exchanges []string, errBound error) error {
	var steps []Step
	for _, name := range exchanges {
		steps = append(steps, Named("delete exchange "+name, func() error { return ch.ExchangeDelete(name, true, false) }))
	}
	err := Run(ctx, steps)
	if refused, ok := errors.AsType[*amqp.Error](err); ok && refused.Code == amqp.PreconditionFailed {
		return errBound
	}
	return err
}

var errPartlyRemoved = errors.New("parts of the ladder may be deleted, and `ladder declare` restores them")

// PartlyRemoved adds the remedy, once, to the error of a removal that has begun to delete. It
// returns nil for nil.
func PartlyRemoved(err error) error {
	if err == nil || errors.Is(err, errPartlyRemoved) {
		return err
	}
	return fmt.Errorf("%w; %w", err, errPartlyRemoved)
}

// JournalStays adds the remedy to the error of a removal that has deleted all but the journal. It
// returns nil for nil.
func JournalStays(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w; the ladder was deleted except for its journal: remove it again", err)
}
