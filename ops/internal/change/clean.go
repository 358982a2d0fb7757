package change

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/binder"
	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

// A Cleanup deletes the objects that remain after a consumer's queue, the "target", was deleted.
// One of them is the entry queue, which buffered messages in front of the target. The others are
// the entry queue's exchanges and the queue for the target's failed messages. The target can also
// be a user's exchange.
//
// RabbitMQ cannot delete a quorum queue "if empty", and its statistics lag. So a Cleanup unbinds
// the unused entry queues, waits for fresh statistics, and deletes only objects that are still
// unused.
type Cleanup struct {
	*broker.Client
	Queues, Exchanges, Bindings []string // the objects that Run has deleted

	removedBindings map[string][]management.Binding // by entry queue

	listed   map[entry.Names]bool // the queues that existed at listedAt
	listedAt time.Time
}

// Run deletes the leftovers. It restores the bindings of the entry queues that remain, even if ctx
// ends.
func (c *Cleanup) Run(ctx context.Context) (err error) {
	before, err := c.readSnapshot(ctx)
	if err == nil {
		err = c.deleteReplayExchanges(ctx)
	}
	if err == nil && len(before.Leftovers.DeadEnds) > 0 {
		err = c.WithSession(ctx, func(s *session.Session) (err error) {
			for _, b := range before.Leftovers.DeadEnds {
				if before.Leftovers.Guards[b.Destination] == nil { // otherwise deletePresences deletes it
					err = errors.Join(err, c.deleteDeadEnd(ctx, s, b))
				}
			}
			return err
		})
	}
	if err != nil || len(before.Leftovers.Entries)+len(before.Leftovers.Guards) == 0 {
		return err
	}
	c.removedBindings = map[string][]management.Binding{}
	defer func() { err = errors.Join(err, c.restoreAllBindings(ctx)) }()
	if err := c.WithSession(ctx, func(s *session.Session) error { return c.unbindEntries(ctx, s, before) }); err != nil {
		return err
	}
	if err := await.Sleep(ctx, c.StatisticsWait); err != nil {
		return err
	}
	after, err := c.readSnapshot(ctx)
	if err != nil {
		return err
	}
	return c.WithSession(ctx, func(s *session.Session) error {
		if err := c.deletePresences(ctx, s, before, after); err != nil {
			return err
		}
		return c.deleteEntries(ctx, s, before, after)
	})
}

// deletePresences deletes the presence exchanges that only a guard has kept, with their routes.
func (c *Cleanup) deletePresences(ctx context.Context, s *session.Session, before, after *snapshot.Snapshot) error {
	for _, name := range slices.Sorted(maps.Keys(after.Leftovers.Guards)) {
		if _, isPresence := entry.ParsePresence(c.Ladder.String(), name); !isPresence {
			continue
		}
		if err := removeLeftGuards(ctx, s, before.Leftovers.Guards[name], after.Leftovers.Guards[name]); err != nil {
			return err
		}
		if gone, err := deleteUnused(ctx, s, name); err != nil {
			return err
		} else if gone {
			c.Exchanges = append(c.Exchanges, name)
		}
	}
	return nil
}

// deleteReplayExchanges deletes the temporary exchanges of replays. A running replay loses nothing,
// because a message that cannot be published stays in the failed or parking queue.
func (c *Cleanup) deleteReplayExchanges(ctx context.Context) error {
	prefix := c.Ladder.String() + wire.ReplayInfix
	pattern := regexp.MustCompile("^" + regexp.QuoteMeta(prefix))
	names, err := c.Management.Names(ctx, "exchanges", c.VHost, pattern)
	if err != nil || len(names) == 0 {
		return err
	}
	return c.WithSession(ctx, func(s *session.Session) error { return c.deleteExchanges(ctx, s, names) })
}

// deleteDeadEnd deletes the route of a short-lived queue that is gone. If a queue of the same name
// has returned with other destinations, only the old binding is deleted.
func (c *Cleanup) deleteDeadEnd(ctx context.Context, s *session.Session, b management.Binding) error {
	presence := b.Destination
	if slices.Contains(c.Exchanges, presence) {
		return nil
	}
	onward, err := c.Management.BindingsFrom(ctx, c.VHost, presence)
	if err != nil && !errors.Is(err, management.ErrNotFound) {
		return err
	}
	err = s.Do(ctx, func(ch *amqp.Channel) error {
		if len(onward) > 0 {
			return unbind(ch, b)
		}
		return ch.ExchangeDelete(presence, true, false)
	})
	switch refused, ok := broker.AsRefusal(err); {
	case ok && refused.Code == amqp.PreconditionFailed: // RabbitMQ 3 hides the bindings of a queue that is down
	case err != nil:
		return broker.WrapError(ctx, "delete the route through exchange "+presence, session.Explain(err))
	case len(onward) > 0:
		c.Bindings = append(c.Bindings, b.Key+" of "+presence)
	default:
		c.Exchanges = append(c.Exchanges, presence)
	}
	return nil
}

func (c *Cleanup) readSnapshot(ctx context.Context) (*snapshot.Snapshot, error) {
	s, err := snapshot.Read(ctx, c.Client)
	if err != nil {
		return nil, err
	}
	return s, s.APIError
}

// entryBindings returns the bindings of the delivery exchange by entry queue. Those to the
// splitter count as the entry queue's too.
func (c *Cleanup) entryBindings(s *snapshot.Snapshot) map[string][]management.Binding {
	bindingsByEntry := map[string][]management.Binding{}
	for _, b := range s.Bindings[c.Ladder.DeliveryExchange()] {
		if b.DestinationType == string(ladder.ToQueue) {
			bindingsByEntry[b.Destination] = append(bindingsByEntry[b.Destination], b)
		} else if names, ok := entry.Owner(c.Ladder.String(), b.Destination); ok && b.Destination == names.Splitter() {
			bindingsByEntry[names.Queue()] = append(bindingsByEntry[names.Queue()], b)
		}
	}
	return bindingsByEntry
}

// unbindEntries unbinds the leftover entry queues. No retry is lost, because retries for a missing
// target go to the parking queue whether or not the entry queue is bound.
func (c *Cleanup) unbindEntries(ctx context.Context, s *session.Session, before *snapshot.Snapshot) error {
	bindingsByEntry := c.entryBindings(before)
	for _, e := range before.Leftovers.Entries {
		name := e.Names.Queue()
		if exists, err := c.targetExists(ctx, s, e.Names); err != nil {
			return err
		} else if exists {
			continue
		}
		c.removedBindings[name] = bindingsByEntry[name]
		for _, b := range bindingsByEntry[name] {
			if err := s.Do(ctx, func(ch *amqp.Channel) error { return unbind(ch, b) }); err != nil {
				return broker.WrapError(ctx, "unbind "+b.DestinationType+" "+b.Destination, session.Explain(err))
			}
		}
	}
	c.listedAt = time.Time{}
	for _, e := range before.Leftovers.Entries {
		exists, err := c.targetExists(ctx, s, e.Names)
		if exists { // a new consumer may have just made the bindings that we removed
			err = c.restoreBindings(ctx, s, e.Names.Queue())
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func bind(ch *amqp.Channel, b management.Binding) error {
	if b.DestinationType == string(ladder.ToExchange) {
		return ch.ExchangeBind(b.Destination, b.Key, b.Source, false, amqp.Table(b.Arguments))
	}
	return ch.QueueBind(b.Destination, b.Key, b.Source, false, amqp.Table(b.Arguments))
}

func unbind(ch *amqp.Channel, b management.Binding) error {
	if b.DestinationType == string(ladder.ToExchange) {
		return ch.ExchangeUnbind(b.Destination, b.Key, b.Source, false, amqp.Table(b.Arguments))
	}
	return ch.QueueUnbind(b.Destination, b.Key, b.Source, amqp.Table(b.Arguments))
}

// targetExists reports whether an entry queue's target exists now. It asks the management API
// whenever AMQP gives no clear answer. For example, only a hash of the name may be known, or
// RabbitMQ 4.3 may refuse to answer a user who has no permission for the queue.
func (c *Cleanup) targetExists(ctx context.Context, s *session.Session, names entry.Names) (bool, error) {
	if names.Exchange() != "" { // an exchange counts only while it is bound to the ladder
		bindings, err := c.Management.BindingsFrom(ctx, c.VHost, names.Link())
		if errors.Is(err, management.ErrNotFound) {
			return false, nil
		}
		return len(bindings) > 0, err
	}
	if queue := names.Target(); queue != "" && entry.CanLookFor(queue, c.VHost) {
		_, err := broker.DepthOf(ctx, s, queue)
		refused, _ := broker.AsRefusal(err)
		locked := refused != nil && refused.Code == amqp.ResourceLocked
		switch {
		case err == nil || locked:
			return true, nil
		case broker.IsNotFound(err):
			return false, nil
		}
	}
	return c.targetIsListed(ctx, names)
}

// targetIsListed looks for a target in the management API's list of all queues. The list is cached
// for a second, because many entry queues may need it.
func (c *Cleanup) targetIsListed(ctx context.Context, names entry.Names) (bool, error) {
	if time.Since(c.listedAt) > time.Second {
		queues, err := c.Management.Names(ctx, "queues", c.VHost, regexp.MustCompile("."))
		if err != nil {
			return false, err
		}
		c.listed = map[entry.Names]bool{}
		c.listedAt = time.Now()
		for _, queue := range queues {
			c.listed[entry.Of(names.Ladder, queue)] = true
		}
	}
	return c.listed[names], nil
}

func (c *Cleanup) restoreBindings(ctx context.Context, s *session.Session, name string) error {
	for _, b := range c.removedBindings[name] {
		err := s.Do(ctx, func(ch *amqp.Channel) error { return bind(ch, b) })
		if err != nil && !broker.IsNotFound(err) {
			return broker.WrapError(ctx, "bind "+b.DestinationType+" "+b.Destination, session.Explain(err))
		}
	}
	delete(c.removedBindings, name)
	return nil
}

func (c *Cleanup) restoreAllBindings(ctx context.Context) error {
	if len(c.removedBindings) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(deadline.Detach(ctx), c.Session.DialTimeout+broker.MaxStatisticsAge)
	defer cancel()
	return c.WithSession(ctx, func(s *session.Session) error {
		for name := range c.removedBindings {
			if err := c.restoreBindings(ctx, s, name); err != nil {
				return fmt.Errorf("%w; entry queues stay unbound until their consumers start", err)
			}
		}
		return nil
	})
}

func (c *Cleanup) deleteEntries(ctx context.Context, s *session.Session, before, after *snapshot.Snapshot) error {
	bindingsByEntry := c.entryBindings(after)
	for _, e := range after.Leftovers.Entries {
		name := e.Names.Queue()
		if _, fenced := c.removedBindings[name]; !fenced || len(bindingsByEntry[name]) > 0 || !e.KnownEmpty() {
			continue
		}
		failed := after.Leftovers.Failed[e.Names]
		if _, wasIdle := before.Leftovers.Failed[e.Names]; !wasIdle || failed.Messages == nil {
			failed.Name = ""
		}
		exists, err := c.targetExists(ctx, s, e.Names)
		switch {
		case err != nil || exists:
		case e.Names.Exchange() != "":
			err = c.deleteExchangeEntry(ctx, s, e, after.Queue[e.Names.Sink()].Name)
		default:
			splitter := e.Names.Splitter()
			err = removeLeftGuards(ctx, s, before.Leftovers.Guards[splitter], after.Leftovers.Guards[splitter])
			if err == nil {
				err = c.deleteEntry(ctx, s, e, failed.Name)
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// deleteEntry deletes an entry queue with its exchanges, and also the target's failed queue unless
// failed is "".
//
// A target that returns is bound to the entry exchange before any other exchange leads to it, and
// the broker then refuses to delete that exchange. So deleteEntry tries that deletion before each
// step, and stops at a refusal. The input goes last, because it parks the messages of a target that
// has returned just as its entry queue was deleted.
func (c *Cleanup) deleteEntry(ctx context.Context, s *session.Session, e snapshot.LeftoverEntry, failed string) error {
	name := e.Names.Queue()
	if gone, err := c.deleteIfUnused(ctx, s, e, name); err != nil {
		return err
	} else if !gone {
		return c.restoreBindings(ctx, s, name)
	}
	delete(c.removedBindings, name) // never rebind: without its exchange, the entry queue cannot deliver
	var splitterGone bool
	steps := []func() error{
		func() (err error) {
			splitterGone, err = c.deleteIfUnused(ctx, s, e, e.Names.Splitter())
			return err
		},
		func() error { return c.deleteMarks(ctx, s, e, splitterGone) },
		func() error { return c.deleteQueues(ctx, s, failed) },
		func() error { return c.deleteQueues(ctx, s, e.Queue.Name) },
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
		if gone, err := c.deleteIfUnused(ctx, s, e, name); err != nil {
			return err
		} else if !gone {
			return c.restoreEntryQueue(ctx, s, e.Names)
		}
	}
	_, err := c.deleteIfUnused(ctx, s, e, e.Names.Input())
	return err
}

// deleteIfUnused deletes an exchange of e unless it has bindings, and reports whether it is gone.
func (c *Cleanup) deleteIfUnused(ctx context.Context, s *session.Session, e snapshot.LeftoverEntry, exchange string) (gone bool, err error) {
	gone, err = deleteUnused(ctx, s, exchange)
	if gone && slices.Contains(e.Exchanges, exchange) && !slices.Contains(c.Exchanges, exchange) {
		c.Exchanges = append(c.Exchanges, exchange)
	}
	return gone, err
}

// deleteMarks deletes a queue's marks, which are permanent exchanges that are bound to themselves.
// A mark can have the splitter's name, and its bypass is then deleted with it. A real splitter
// stays, because a program is binding it.
func (c *Cleanup) deleteMarks(ctx context.Context, s *session.Session, e snapshot.LeftoverEntry, splitterGone bool) error {
	var marks []string
	if e.SplitterIsMark && !splitterGone {
		marks = append(marks, broker.Bypass(e.Names), e.Names.Splitter())
	}
	if isolated := string(e.Names.Isolated()); slices.Contains(e.Exchanges, isolated) {
		marks = append(marks, isolated)
	}
	return c.deleteExchanges(ctx, s, marks)
}

// restoreEntryQueue declares and binds the entry queue of a target that has returned. It needs
// neither the target's name nor a permission for the target.
func (c *Cleanup) restoreEntryQueue(ctx context.Context, s *session.Session, names entry.Names) error {
	name := names.Queue()
	target := broker.Internals.Routes(c.Ladder).Of(names)
	if err := binder.Send(ctx, s, []route.Step{target.EntryQueue()}); err != nil {
		return broker.WrapError(ctx, "declare queue "+name, session.Explain(err))
	}
	var lost []management.Binding
	for _, b := range slices.Concat(target.Input(), target.Entry()).Bindings() {
		if b.Destination == name {
			lost = append(lost, management.Binding{Source: b.Source, Key: b.Key, Destination: name, DestinationType: string(ladder.ToQueue)})
		}
	}
	c.removedBindings[name] = lost
	return c.restoreBindings(ctx, s, name)
}

// deleteExchangeEntry deletes the entry objects of a user's exchange, and the sink unless that is
// "".
func (c *Cleanup) deleteExchangeEntry(ctx context.Context, s *session.Session, e snapshot.LeftoverEntry, sink string) error {
	delete(c.removedBindings, e.Names.Queue()) // never rebind entry objects that are partly deleted
	if err := c.deleteExchanges(ctx, s, e.Exchanges); err != nil {
		return err
	}
	if exists, err := c.targetExists(ctx, s, e.Names); err != nil {
		return err
	} else if exists { // a publisher may have just connected the exchange again
		return broker.Internals.ConnectExchange(ctx, c.Ladder, s, e.Names.Exchange())
	}
	return c.deleteQueues(ctx, s, sink, e.Queue.Name)
}

// deleteQueues deletes the queues that are empty. It skips the name "".
func (c *Cleanup) deleteQueues(ctx context.Context, s *session.Session, queues ...string) error {
	for _, queue := range queues {
		if queue == "" {
			continue
		}
		if err := c.deleteIfEmpty(ctx, s, queue); err != nil {
			return err
		}
	}
	return nil
}

func (c *Cleanup) deleteExchanges(ctx context.Context, s *session.Session, names []string) error {
	for _, name := range names {
		if err := s.Do(ctx, func(ch *amqp.Channel) error { return ch.ExchangeDelete(name, false, false) }); err != nil {
			return broker.WrapError(ctx, "delete exchange "+name, session.Explain(err))
		}
		c.Exchanges = append(c.Exchanges, name)
	}
	return nil
}

// deleteIfEmpty deletes a queue if AMQP shows it as empty. The caller has checked the statistics.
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
