package ops

import (
	"context"
	"errors"
	"regexp"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// A canary has an entry of its own, with the arguments of a consumer's. It differs in three ways:
//
//   - It ends by itself: the queue expires, and the exchanges go with the canary's queue.
//   - Its name does not parse as an entry's, or an inspection could report it while it is deleted.
//   - Its exchange is bound only for the retry, and its alternate exchange leads to the canary's
//     queue. The stray message thus takes the way of a parked one, but is not parked.

func (c *canary) entryName() string             { return c.queue + entry.Infix }
func (c *canary) alternateExchangeName() string { return c.queue + ".alternate" }

// The destinations have the form of the canary's first, so the same topic permission allows them.
func (c *canary) retryDestination() string   { return c.destination + "retry" }
func (c *canary) strayDestination() string   { return c.destination + "stray" }
func (c *canary) unboundDestination() string { return c.destination + "unbound" }

// declareEntry declares and binds the entry. It has its own connection, because the broker can close
// that over a quorum queue.
func (c *canary) declareEntry(ctx context.Context) pathOutcome {
	l, name := c.client.Ladder, c.entryName()
	if !broker.HasEntries(l) {
		return pathOutcome{PathSkipped, "classic ladders, those of other formats and those with very long names have no entry queues"}
	}
	key, err := l.BindingKey(c.retryDestination())
	if err != nil {
		return pathOutcome{PathSkipped, err.Error()}
	}
	arguments := broker.Internals.EntryObjects(l, c.queue).Queues[0].Arguments
	arguments["x-dead-letter-exchange"], arguments["x-expires"] = name, c.queueExpiry().Milliseconds()
	err = c.client.Connected(ctx, func(s *session.Session) error {
		if err := c.declareExchange(ctx, s, c.alternateExchangeName(), "fanout", "", nil); err != nil {
			return err
		}
		if err := c.declareExchange(ctx, s, name, "topic", key, amqp.Table{"alternate-exchange": c.alternateExchangeName()}); err != nil {
			return err
		}
		return s.Do(ctx, func(ch *amqp.Channel) error {
			if _, err := ch.QueueDeclare(name, true, false, false, false, arguments); err != nil {
				return err
			}
			return l.Bind(ctx, ch, name, c.retryDestination(), c.strayDestination())
		})
	})
	return outcomeOfStep("declare an entry queue", err)
}

// declareExchange declares an exchange that leads to the canary's queue and ends with it. An auto-delete
// exchange that was never bound stays, so the binding does not wait for the declaration.
func (c *canary) declareExchange(ctx context.Context, s *session.Session, name, kind, key string, arguments amqp.Table) error {
	exchange := func(ch *amqp.Channel, noWait bool) error {
		return ch.ExchangeDeclare(name, kind, true, true, true, noWait, arguments)
	}
	return s.Pipeline(ctx, exchange, declare.Binding(name, key, c.queue))
}

// deleteEntry deletes what exists of the entry. The exchanges go first: deleting a quorum queue while
// it dead-letters can stop all dead-lettering on a node of RabbitMQ 4.3.
func (c *canary) deleteEntry(ctx context.Context, s *session.Session) error {
	if c.entrySetup == (pathOutcome{}) || !broker.HasEntries(c.client.Ladder) {
		return nil
	}
	err := s.Do(ctx, func(ch *amqp.Channel) error {
		for _, name := range []string{c.alternateExchangeName(), c.entryName()} {
			if err := ch.ExchangeDelete(name, false, false); err != nil {
				return err
			}
		}
		if err := await.Sleep(ctx, duplicateWindow); err != nil {
			return err
		}
		_, err := ch.QueueDelete(c.entryName(), false, false, false)
		return err
	})
	if errors.Is(session.Explain(err), session.ErrAccessRefused) {
		return nil // the user could not declare it either
	}
	return err
}

// limitReachedPattern matches the broker's refusal of one queue, exchange, channel or connection too many.
var limitReachedPattern = regexp.MustCompile(`limit .*is reached`)

// outcomeOfStep judges the result of a step. A missing permission or a limit says nothing about a path.
func outcomeOfStep(step string, err error) pathOutcome {
	switch {
	case err == nil:
		return pathOutcome{result: PathPassed}
	case errors.Is(session.Explain(err), session.ErrAccessRefused) || limitReachedPattern.MatchString(err.Error()):
		return pathOutcome{PathSkipped, "the canary may not " + step + ": " + err.Error()}
	}
	return pathOutcome{PathFailed, "cannot " + step + ": " + err.Error()}
}
