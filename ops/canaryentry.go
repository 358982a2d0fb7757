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

// An entry queue sits in front of a consumer's queue, and forwards retries to it by dead-lettering.
// The canary declares its own entry queue, which differs from a consumer's in three ways:
//
//   - It needs no cleanup: the queue expires, and its exchanges are auto-delete.
//   - Its name has another form, so that a concurrent inspection does not report on it.
//   - Its alternate exchange leads to the canary's queue instead of the parking queue. So
//     strayProbe, which no binding matches, is routed like a parked message without being parked.

func (c *canary) entryName() string             { return c.queue + entry.Infix }
func (c *canary) alternateExchangeName() string { return c.queue + ".alternate" }

// These destinations all begin with c.destination, so one topic permission covers them.
func (c *canary) retryDestination() string   { return c.destination + "retry" }
func (c *canary) strayDestination() string   { return c.destination + "stray" }
func (c *canary) unboundDestination() string { return c.destination + "unbound" }

// declareEntry declares and binds the entry queue and its exchanges. It uses a separate connection,
// because the broker can close a connection on which declaring a quorum queue fails.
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

// declareExchange declares an auto-delete exchange and binds the canary's queue to it. Both
// requests are sent together, because an exchange that was never bound is never auto-deleted.
func (c *canary) declareExchange(ctx context.Context, s *session.Session, name, kind, key string, arguments amqp.Table) error {
	exchange := func(ch *amqp.Channel, noWait bool) error {
		return ch.ExchangeDeclare(name, kind, true, true, true, noWait, arguments)
	}
	return s.Pipeline(ctx, exchange, declare.Binding(name, key, c.queue))
}

// deleteEntry deletes the entry queue and its exchanges. The exchanges go first: deleting a quorum
// queue while it dead-letters can stop all dead-lettering on a node of RabbitMQ 4.3.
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
		return nil // this user cannot have declared them, so there is nothing to delete
	}
	return err
}

// limitReachedPattern matches the broker's error at its limit of queues, exchanges, channels or
// connections.
var limitReachedPattern = regexp.MustCompile(`limit .*is reached`)

// outcomeOfStep converts a step's error to an outcome. A missing permission or a broker limit does
// not show that the path is broken, so the path then counts as skipped.
func outcomeOfStep(step string, err error) pathOutcome {
	switch {
	case err == nil:
		return pathOutcome{result: PathPassed}
	case errors.Is(session.Explain(err), session.ErrAccessRefused) || limitReachedPattern.MatchString(err.Error()):
		return pathOutcome{PathSkipped, "the canary may not " + step + ": " + err.Error()}
	}
	return pathOutcome{PathFailed, "cannot " + step + ": " + err.Error()}
}
