package ladder

import (
	"context"
	"errors"
	"fmt"
	"slices"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/session"
)

// A legacy queue is a quorum queue that an early version declared, such as commit db53ccf. It has
// no leader locator, and if it is a level, no delivery limit. RabbitMQ cannot add an argument to a
// queue, and refuses a declaration that has one more.

// withLegacyQueues returns a copy of the ladder in which all queues are legacy queues.
func (l *Ladder) withLegacyQueues() *Ladder {
	c := *l
	c.legacy = map[string]bool{l.parking: true}
	for _, name := range l.levels {
		c.legacy[name] = true
	}
	return &c
}

// legacyChain is like withLegacyQueues, and also binds each exchange to the one below. Early
// versions did that on request.
func (l *Ladder) legacyChain() *Ladder {
	c, chained := l.withLegacyQueues(), *l.format
	chained.bindings = (*Ladder).chainBindings
	c.format = &chained
	return c
}

// adapt calls f with a new channel, and with the ladder as the broker has it. AMQP reveals the
// arguments of a queue only by a refusal, which the broker logs. f must be safe to repeat.
//
// After the first legacy queue, adapt expects more of them. A missing level therefore becomes one
// too, and early versions can still declare the ladder. A missing parking queue does not, because
// it comes first.
func (l *Ladder) adapt(ctx context.Context, on *session.Session, f func(*Ladder, *amqp.Channel) error) error {
	for guess := l; ; {
		err := on.Do(ctx, func(ch *amqp.Channel) error { return f(guess, ch) })
		mismatch, ok := errors.AsType[*TopologyMismatchError](err)
		switch {
		case !ok || !mismatch.betweenVersions():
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

// betweenVersions reports whether the difference can be the one between a legacy queue and a
// current one.
func (e *TopologyMismatchError) betweenVersions() bool {
	current := fmt.Sprint(parkingArguments(Quorum)[e.Argument])
	return (e.Argument == "x-queue-leader-locator" || e.Argument == "x-delivery-limit") && slices.Contains([]string{"", "none", current}, e.Got)
}
