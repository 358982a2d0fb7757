package change

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/wire"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// EntryObjects are a ladder's objects for the users' queues and exchanges.
type EntryObjects struct {
	Queues     []string // buffer messages in front of the users' queues and exchanges
	Exchanges  []string // in a safe order for deleting them
	AutoDelete []string // the other exchanges, which only [DeleteGuarded] may delete
}

// ListEntries returns the ladder's entry queues. It also returns the exchanges that the library
// declares per queue, such as for a pause, and the objects in front of users' exchanges.
func ListEntries(ctx context.Context, client *broker.Client) (found EntryObjects, err error) {
	if !client.Format.Prefixed && client.Management == nil {
		return EntryObjects{}, nil
	}
	if client.Management == nil {
		return EntryObjects{}, fmt.Errorf("%w: the management URL is missing: AMQP does not list queues", ladder.ErrInvalidConfig)
	}
	all := entry.Names{Ladder: client.Ladder.String()}
	others := []string{
		broker.Bypass(all), string(all.Isolated()), string(all.Paused()), string(all.PauseHint()), all.PauseNote(),
		all.Ladder + strings.TrimSuffix(wire.ReplayInfix, "-"),
	}
	perQueue := namesFrom(append(broker.ExchangePrefixes(client.Ladder), others...)...)
	exchanges, err := client.Management.Exchanges(ctx, client.VHost, perQueue.String())
	if err != nil {
		return EntryObjects{}, err
	}
	for _, e := range exchanges {
		if e.AutoDelete {
			found.AutoDelete = append(found.AutoDelete, e.Name)
		} else {
			found.Exchanges = append(found.Exchanges, e.Name)
		}
	}
	// These come after the entry exchanges. Otherwise a message could reach only the sink.
	onward, err := client.Management.Names(ctx, "exchanges", client.VHost, namesFrom(all.Fork(), all.Link()))
	if err != nil {
		return EntryObjects{}, err
	}
	found.Exchanges = append(found.Exchanges, onward...)
	found.Queues, err = client.Management.Names(ctx, "queues", client.VHost, namesFrom(all.Queue(), all.Sink()))
	if err != nil {
		return EntryObjects{}, err
	}
	return found, nil
}

// namesFrom matches the prefixes, and the names that continue one of them with a dot or a dash.
func namesFrom(prefixes ...string) *regexp.Regexp {
	for i, prefix := range prefixes {
		prefixes[i] = regexp.QuoteMeta(strings.TrimSuffix(prefix, "."))
	}
	return regexp.MustCompile(broker.AnyPrefix(prefixes...) + "([.-]|$)")
}

// RemoveEntries deletes the entry queues of a ladder that was just removed, if all are empty. The
// delivery exchange must be gone, or messages could arrive that the statistics do not show yet.
func RemoveEntries(ctx context.Context, client *broker.Client) error {
	entries, err := ListEntries(ctx, client)
	if err == nil && len(entries.Queues) > 0 {
		err = RequireStillEmpty(ctx, client, entries.Queues)
	}
	if err == nil {
		err = DeleteEntries(ctx, client, entries.Queues, entries.Exchanges, stillRemoved(client))
	}
	if err != nil {
		return fmt.Errorf("%w; the ladder was deleted except for its entry queues, which still deliver: remove it again later", err)
	}
	return DeleteGuarded(ctx, client, entries.AutoDelete, stillRemoved(client))
}

// RemoveExpiring deletes the queues through which consumers share a RateLimit or KeyLimit, and the
// timer queues of pauses. It ignores errors, because these queues expire by themselves.
func RemoveExpiring(ctx context.Context, client *broker.Client) {
	if client.Management != nil {
		timers := "^" + regexp.QuoteMeta(entry.Names{Ladder: client.Ladder.String()}.PauseTimer()) + "[.-]"
		queues, _ := client.Management.Names(ctx, "queues", client.VHost, regexp.MustCompile(broker.RosterPattern(client.Ladder)+"|"+timers))
		_ = DeleteEntries(ctx, client, queues, nil, nil)
	}
}

// A Precondition returns an error if the next deletion must not take place. It can be nil.
type Precondition func(context.Context, *session.Session) error

func (c Precondition) verify(ctx context.Context, s *session.Session) error {
	if c == nil {
		return nil
	}
	return c(ctx, s)
}

// stillRemoved returns a check that the ladder has not been declared again.
func stillRemoved(client *broker.Client) Precondition {
	name := client.Ladder.DeliveryExchange()
	return func(ctx context.Context, s *session.Session) error {
		switch err := s.Do(ctx, func(ch *amqp.Channel) error {
			return ch.ExchangeDeclarePassive(name, "topic", true, false, false, false, nil)
		}); {
		case err == nil:
			return errors.New("ladder: not removed, the ladder was declared again: stop the programs that use it")
		case broker.IsNotFound(err):
			return nil
		default:
			return broker.WrapError(ctx, "look for exchange "+name, session.Explain(err))
		}
	}
}

// DeleteEntries deletes queues, then exchanges. It calls check, if not nil, before each deletion.
func DeleteEntries(ctx context.Context, client *broker.Client, queues, exchanges []string, check Precondition) error {
	if len(queues)+len(exchanges) == 0 {
		return nil
	}
	return client.WithSession(ctx, func(s *session.Session) error { return deleteObjects(ctx, s, queues, exchanges, check) })
}

func deleteObjects(ctx context.Context, s *session.Session, queues, exchanges []string, check Precondition) error {
	for i, name := range slices.Concat(queues, exchanges) {
		if err := check.verify(ctx, s); err != nil {
			return err
		}
		if err := s.Do(ctx, func(ch *amqp.Channel) error {
			if i >= len(queues) {
				return ch.ExchangeDelete(name, false, false)
			}
			_, err := ch.QueueDelete(name, false, false, false)
			return err
		}); err != nil {
			return broker.WrapError(ctx, "delete "+name, session.Explain(err))
		}
	}
	return nil
}

// ListStopped returns the queue of stopped messages and its exchange, each only if it exists.
func ListStopped(ctx context.Context, client *broker.Client) (queues, exchanges []string, err error) {
	name := client.Ladder.StoppedQueue()
	if name == "" {
		return nil, nil, nil
	}
	pattern := regexp.MustCompile("^" + regexp.QuoteMeta(name) + "$")
	if queues, err = client.Management.Names(ctx, "queues", client.VHost, pattern); err == nil {
		exchanges, err = client.Management.Names(ctx, "exchanges", client.VHost, pattern)
	}
	return queues, exchanges, err
}

// RemoveStopped deletes the exchange for stopped messages, so that no more can arrive. It then
// deletes their queue, unless messages have arrived since the caller found the queue empty.
func RemoveStopped(ctx context.Context, client *broker.Client) error {
	queues, exchanges, err := ListStopped(ctx, client)
	if err == nil {
		err = DeleteEntries(ctx, client, nil, exchanges, nil)
	}
	if err == nil {
		err = DeleteEntries(ctx, client, queues, nil, func(ctx context.Context, _ *session.Session) error {
			return RequireNoReadyMessages(ctx, client, queues)
		})
	}
	return declare.WrapPartlyRemoved(err)
}

// RemoveJournal deletes a removed ladder's journal stream and the stream's exchange, if they exist.
// The exchange is deleted last. If RemoveJournal fails halfway, the next attempt can then still
// find the stream without the management API.
func RemoveJournal(ctx context.Context, client *broker.Client) error {
	name := []string{client.Ladder.JournalStream()}
	configured := client.Ladder.Config().Journal
	switch exists, err := client.HasJournal(ctx); {
	case errors.Is(err, ladder.ErrAccessRefused) && !configured:
		return nil // users of a ladder without a journal need no permission for its name
	case err != nil:
		return declare.WrapJournalRemains(err)
	case exists:
		return declare.WrapJournalRemains(DeleteEntries(ctx, client, name, name, nil))
	case configured || hasUnboundExchange(ctx, client):
		return declare.WrapJournalRemains(DeleteEntries(ctx, client, nil, name, nil))
	}
	return nil
}

func hasUnboundExchange(ctx context.Context, client *broker.Client) bool {
	if client.Management == nil {
		return false
	}
	name := client.Ladder.JournalStream()
	if _, err := client.Management.Exchange(ctx, client.VHost, name); err != nil {
		return false
	}
	bindings, err := client.Management.BindingsFrom(ctx, client.VHost, name)
	if err != nil && !errors.Is(err, management.ErrNotFound) {
		return false
	}
	return len(bindings) == 0
}
