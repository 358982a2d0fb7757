package change

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/site"
	"github.com/rabbitladder/ladder/ops/internal/survey"
)

// A Cleanup deletes the leftovers of queues that are gone. RabbitMQ cannot delete a quorum queue
// "if empty", and its statistics lag. So a Cleanup unbinds the entries, waits for the statistics,
// and deletes only the objects that are leftovers before and after that.
type Cleanup struct {
	*site.Site
	Queues, Exchanges []string // those that Run has deleted

	fenced map[string][]management.Binding // the bindings that it has removed, by entry queue
}

// Run deletes the leftovers. It binds the entries again that stay, even if ctx ends.
func (c *Cleanup) Run(ctx context.Context) (err error) {
	before, err := c.look(ctx)
	if err != nil || len(before.Leftovers.Entries)+len(before.Leftovers.Failed) == 0 {
		return err
	}
	c.fenced = map[string][]management.Binding{}
	defer func() { err = errors.Join(err, c.unfenceAll(ctx)) }()
	if err := c.Connected(ctx, func(s *session.Session) error { return c.fence(ctx, s, before) }); err != nil {
		return err
	}
	if err := await.Sleep(ctx, site.StatisticsAge); err != nil {
		return err
	}
	after, err := c.look(ctx)
	if err != nil {
		return err
	}
	return c.Connected(ctx, func(s *session.Session) error {
		if err := c.deleteEntries(ctx, s, after); err != nil {
			return err
		}
		return c.deleteFailed(ctx, s, before, after)
	})
}

func (c *Cleanup) look(ctx context.Context) (*survey.Snapshot, error) {
	s, err := survey.Look(ctx, c.Site)
	if err != nil {
		return nil, err
	}
	return s, s.Failure
}

// inlets returns the bindings of the delivery exchange to queues, by queue.
func (c *Cleanup) inlets(s *survey.Snapshot) map[string][]management.Binding {
	inlets := map[string][]management.Binding{}
	for _, b := range s.Bindings[c.Ladder.DeliveryExchange()] {
		if b.DestinationType == string(ladder.ToQueue) {
			inlets[b.Destination] = append(inlets[b.Destination], b)
		}
	}
	return inlets
}

// fence unbinds the entries. The ladder then parks their retries, as the entries did.
func (c *Cleanup) fence(ctx context.Context, s *session.Session, before *survey.Snapshot) error {
	inlets := c.inlets(before)
	for _, e := range before.Leftovers.Entries {
		name := e.Names.Queue()
		if c.isBack(ctx, s, e.Names) {
			continue
		}
		c.fenced[name] = inlets[name]
		for _, b := range inlets[name] {
			if err := s.Do(ctx, func(ch *amqp.Channel) error { return ch.QueueUnbind(name, b.Key, b.Source, amqp.Table(b.Arguments)) }); err != nil {
				return site.During(ctx, "unbind queue "+name, session.Explain(err))
			}
		}
		if bypass := e.Names.Bypass(); slices.Contains(e.Exchanges, bypass) { // an interrupted switch leads to the entry, too
			if err := s.Do(ctx, func(ch *amqp.Channel) error { return ch.ExchangeDelete(bypass, false, false) }); err != nil {
				return site.During(ctx, "delete exchange "+bypass, session.Explain(err))
			}
			c.Exchanges = append(c.Exchanges, bypass)
		}
		if c.isBack(ctx, s, e.Names) { // its consumer may just have made these bindings
			if err := c.unfence(ctx, s, name); err != nil {
				return err
			}
		}
	}
	return nil
}

// isBack reports whether AMQP shows an entry's queue, which the last snapshot lacked.
func (c *Cleanup) isBack(ctx context.Context, s *session.Session, names entry.Names) bool {
	return c.exists(ctx, s, names.Target())
}

func (c *Cleanup) exists(ctx context.Context, s *session.Session, queue string) bool {
	if queue == "" || !entry.CanLookFor(queue, c.VHost) {
		return false
	}
	_, err := site.DepthOf(ctx, s, queue)
	return err == nil
}

func (c *Cleanup) unfence(ctx context.Context, s *session.Session, name string) error {
	for _, b := range c.fenced[name] {
		err := s.Do(ctx, func(ch *amqp.Channel) error {
			return ch.QueueBind(name, b.Key, b.Source, false, amqp.Table(b.Arguments))
		})
		if err != nil && !site.IsNotFound(err) {
			return site.During(ctx, "bind queue "+name, session.Explain(err))
		}
	}
	delete(c.fenced, name)
	return nil
}

func (c *Cleanup) unfenceAll(ctx context.Context) error {
	if len(c.fenced) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(deadline.Detach(ctx), c.Session.DialTimeout+site.StatisticsAge)
	defer cancel()
	return c.Connected(ctx, func(s *session.Session) error {
		for name := range c.fenced {
			if err := c.unfence(ctx, s, name); err != nil {
				return fmt.Errorf("%w; entry queues stay unbound until their consumers start", err)
			}
		}
		return nil
	})
}

func (c *Cleanup) deleteEntries(ctx context.Context, s *session.Session, after *survey.Snapshot) error {
	inlets := c.inlets(after)
	for _, e := range after.Leftovers.Entries {
		name := e.Names.Queue()
		if _, fenced := c.fenced[name]; !fenced || len(inlets[name]) > 0 || !e.Counted() || c.isBack(ctx, s, e.Names) {
			continue
		}
		if err := c.deleteEntry(ctx, s, e); err != nil {
			return err
		}
	}
	return nil
}

// deleteEntry deletes the marks first, because consumers set none while the entry exists.
func (c *Cleanup) deleteEntry(ctx context.Context, s *session.Session, e survey.LeftEntry) error {
	name := e.Names.Queue()
	delete(c.fenced, name) // without its mark, a binding could double messages
	for _, exchange := range []string{string(e.Names.Switching()), string(e.Names.Isolated()), name} {
		if !slices.Contains(e.Exchanges, exchange) {
			continue
		}
		err := s.Do(ctx, func(ch *amqp.Channel) error { return ch.ExchangeDelete(exchange, exchange == name, false) })
		if refused, ok := site.Refusal(err); ok && refused.Code == amqp.PreconditionFailed {
			return nil // it leads to a queue again
		} else if err != nil {
			return site.During(ctx, "delete exchange "+exchange, session.Explain(err))
		}
		c.Exchanges = append(c.Exchanges, exchange)
	}
	if e.Queue.Name == "" {
		return nil
	}
	return c.deleteIfEmpty(ctx, s, name)
}

func (c *Cleanup) deleteFailed(ctx context.Context, s *session.Session, before, after *survey.Snapshot) error {
	idle := map[string]bool{}
	for _, q := range before.Leftovers.Failed {
		idle[q.Name] = true
	}
	for _, q := range after.Leftovers.Failed {
		if !idle[q.Name] || q.Messages == nil || c.exists(ctx, s, strings.TrimSuffix(q.Name, ladder.FailedQueue(""))) {
			continue
		}
		if err := c.deleteIfEmpty(ctx, s, q.Name); err != nil {
			return err
		}
	}
	return nil
}

// deleteIfEmpty deletes a queue whose statistics show no messages, unless AMQP shows some.
func (c *Cleanup) deleteIfEmpty(ctx context.Context, s *session.Session, queue string) error {
	if ready, err := countReady(ctx, s, queue); err != nil || ready > 0 {
		return err
	}
	if err := s.Do(ctx, func(ch *amqp.Channel) error {
		return declare.Run(ctx, []declare.Step{declare.DeleteEmptyQueue(ch, queue)})
	}); err != nil {
		return err
	}
	c.Queues = append(c.Queues, queue)
	return nil
}
