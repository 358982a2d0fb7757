package change

import (
	"context"
	"errors"
	"fmt"
	"slices"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/binder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/internal/version"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// This file deletes auto-delete exchanges without defeating their guards; see [route.Guard].
//
// A program needs its guard only for a moment. A guard that is still there after 15 seconds therefore
// counts as left by a cut connection, and is removed. That wait is Client.StatisticsWait, which a
// [Cleanup] has between its two looks anyway.

// maxDeletionRounds allows one wait for a left guard, and one for a program that binds meanwhile.
const maxDeletionRounds = 3

// DeleteGuarded deletes the auto-delete exchanges of a ladder whose delivery exchange is gone. It
// calls check, if not nil, before each deletion. Even without a check, it fails if an exchange can't
// be unbound and the ladder has been declared again.
func DeleteGuarded(ctx context.Context, client *broker.Client, exchanges []string, check Precondition) error {
	if len(exchanges) == 0 {
		return nil
	}
	err := client.WithSession(ctx, func(s *session.Session) error {
		if !version.MayBreakExchanges(s.Version()) {
			return deleteObjects(ctx, s, nil, exchanges, check)
		}
		d := &guardedDeletion{client: client, session: s, check: check, seen: map[route.Bind]bool{}}
		return d.run(ctx, exchanges)
	})
	if err != nil {
		return fmt.Errorf("%w; the ladder was deleted except for some exchanges and any journal: remove it again", err)
	}
	return nil
}

// A guardedDeletion removes the bindings of exchanges, and deletes each exchange only if it is unused.
type guardedDeletion struct {
	client  *broker.Client
	session *session.Session
	check   Precondition
	seen    map[route.Bind]bool // the guards of earlier rounds
}

func (d *guardedDeletion) run(ctx context.Context, exchanges []string) error {
	for round := 1; ; round++ {
		var inUse []string
		for _, exchange := range exchanges {
			if gone, err := d.try(ctx, exchange); err != nil {
				return err
			} else if !gone {
				inUse = append(inUse, exchange)
			}
		}
		if len(inUse) == 0 {
			return nil
		}
		if round == maxDeletionRounds {
			return fmt.Errorf("ladder: programs keep binding exchange %s, so stop them", broker.Abbreviate(inUse))
		}
		if err := await.Sleep(ctx, d.client.StatisticsWait); err != nil {
			return err
		}
		exchanges = inUse
	}
}

// try deletes an exchange unless a program is binding it, and reports whether it is gone.
func (d *guardedDeletion) try(ctx context.Context, exchange string) (gone bool, err error) {
	if err := d.check.verify(ctx, d.session); err != nil {
		return false, err
	}
	bindings, err := d.client.Management.BindingsFrom(ctx, d.client.VHost, exchange)
	if err != nil && !errors.Is(err, management.ErrNotFound) {
		return false, err
	}
	if d.recordGuards(bindings) {
		return false, nil
	}
	err = unbindAll(ctx, d.session, bindings)
	if session.ChannelRefused(err) {
		// The queue is exclusive, or the user has no permission for it. The exchange had no new
		// guard just now, and no program begins to bind it while the ladder is gone.
		err = deleteObjects(ctx, d.session, nil, []string{exchange}, stillRemoved(d.client))
		return err == nil, err
	}
	if err != nil {
		return false, broker.WrapError(ctx, "unbind exchange "+exchange, session.Explain(err))
	}
	return deleteUnused(ctx, d.session, exchange)
}

// recordGuards reports whether the bindings include a guard that no earlier round has seen. Any key
// counts, because the marks of a [Pause] are guarded with the empty one.
func (d *guardedDeletion) recordGuards(bindings []management.Binding) (hasNew bool) {
	for _, b := range bindings {
		binding := bindStep(b)
		if binding == route.Guard(b.Source, b.Key) && !d.seen[binding] {
			d.seen[binding] = true
			hasNew = true
		}
	}
	return hasNew
}

// removeLeftGuards removes the guards that are in both lists, which were read Client.StatisticsWait
// apart.
func removeLeftGuards(ctx context.Context, s *session.Session, before, after []management.Binding) error {
	left := slices.DeleteFunc(slices.Clone(after), func(b management.Binding) bool {
		return !slices.ContainsFunc(before, func(earlier management.Binding) bool { return earlier.Key == b.Key })
	})
	if len(left) == 0 {
		return nil
	}
	if err := unbindAll(ctx, s, left); err != nil {
		return broker.WrapError(ctx, "unbind exchange "+left[0].Source, session.Explain(err))
	}
	return nil
}

// unbindAll removes bindings of one direct or fanout exchange. The first binding of each destination
// is removed alone, because a request that follows a refused one can close the connection.
func unbindAll(ctx context.Context, s *session.Session, bindings []management.Binding) error {
	var rest []route.Step
	permitted := map[string]bool{}
	for _, b := range bindings {
		if permitted[b.Destination] && len(b.Arguments) == 0 {
			rest = append(rest, route.Unbind(bindStep(b)))
			continue
		}
		if err := s.Pipeline(ctx, func(ch *amqp.Channel, _ bool) error { return unbind(ch, b) }); err != nil {
			return err
		}
		permitted[b.Destination] = true
	}
	return binder.Send(ctx, s, rest)
}

func bindStep(b management.Binding) route.Bind {
	return route.Bind{Source: b.Source, Key: b.Key, Destination: b.Destination, ToExchange: b.DestinationType == "exchange"}
}

// deleteUnused deletes an exchange unless it has bindings, and reports whether it is gone.
func deleteUnused(ctx context.Context, s *session.Session, exchange string) (gone bool, err error) {
	err = s.Pipeline(ctx, func(ch *amqp.Channel, noWait bool) error { return ch.ExchangeDelete(exchange, true, noWait) })
	if refused, ok := broker.AsRefusal(err); ok && refused.Code == amqp.PreconditionFailed {
		return false, nil
	} else if err != nil {
		return false, broker.WrapError(ctx, "delete exchange "+exchange, session.Explain(err))
	}
	return true, nil
}
