package ladder

import (
	"context"
	"errors"
	"fmt"
	"slices"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/session"
)

// This file keeps legacy ladders working, because messages wait in them. They have the first
// stored format, that of commit db53ccf.
//
// A legacy queue is a quorum queue that lacks x-queue-leader-locator. A legacy level also lacks
// x-delivery-limit. RabbitMQ cannot add arguments to an existing queue, and refuses a declaration
// with extra arguments.
//
// Publishers, consumers and package ops accept legacy queues. Declare, DeclareParking and Remove
// return an error instead, because the mismatch makes the broker close their only channel.

// withLegacyQueues returns a copy of the ladder in which all queues are legacy queues.
func (l *Ladder) withLegacyQueues() *Ladder {
	c := *l
	c.legacy = map[string]bool{l.parking: true}
	for _, name := range l.levels {
		c.legacy[name] = true
	}
	return &c
}

// queue returns a queue of the ladder, with fewer arguments if it is legacy.
func (l *Ladder) queue(name string, arguments map[string]any) Queue {
	if l.legacy[name] {
		delete(arguments, "x-queue-leader-locator")
		if name != l.parking {
			delete(arguments, "x-delivery-limit")
		}
	}
	return Queue{Name: name, Arguments: arguments}
}

// mayBeLegacyQueue reports whether the mismatch can be due to an argument that legacy queues lack.
func (e *TopologyMismatchError) mayBeLegacyQueue() bool {
	current := fmt.Sprint(parkingArguments(Quorum)[e.Argument])
	addedLater := e.Argument == "x-queue-leader-locator" || e.Argument == "x-delivery-limit"
	return addedLater && slices.Contains([]string{"", "none", current}, e.Got)
}

// withBrokerArguments calls f with a new channel and a ladder whose queue arguments match those on
// the broker. The only sign of a legacy queue is that the broker refuses our declaration. f is then
// called again with a corrected ladder, so f must be safe to repeat.
//
// Once one queue turns out to be legacy, all are assumed to be. A missing level is therefore
// declared as a legacy queue, like its neighbours. A missing parking queue gets the current
// arguments, because it is declared before any legacy queue is found.
func (l *Ladder) withBrokerArguments(ctx context.Context, on *session.Session, f func(*Ladder, *amqp.Channel) error) error {
	for guess := l; ; {
		err := on.Do(ctx, func(ch *amqp.Channel) error { return f(guess, ch) })
		mismatch, ok := errors.AsType[*TopologyMismatchError](err)
		switch {
		case !ok || !mismatch.mayBeLegacyQueue():
			return err
		case guess == l:
			guess = l.withLegacyQueues()
		case guess.legacy[mismatch.Object]:
			delete(guess.legacy, mismatch.Object)
		default:
			return err
		}
	}
}

// WithBrokerArguments calls f with l and a new channel. If f fails because of a legacy queue, f is
// called again with a matching copy of l.
func (internals) WithBrokerArguments(ctx context.Context, l *Ladder, on *session.Session, f func(*Ladder, *amqp.Channel) error) error {
	return l.withBrokerArguments(ctx, on, f)
}

// LegacyChain returns a copy of l with the topology of a legacy ladder. The queues have fewer
// arguments, and each level's exchange is bound to the exchange below.
func (internals) LegacyChain(l *Ladder) *Ladder {
	c := l.withLegacyQueues()
	chained := *l.format
	chained.levelBindings = (*Ladder).chainBindings
	c.format = &chained
	return c
}
