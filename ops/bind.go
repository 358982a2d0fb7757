package ops

import (
	"context"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/binder"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/route"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// Bind binds a queue to destinations, by the same route as a consumer; see
// [ladder.ConsumerConfig].Destinations. Recognizing a temporary queue needs configure permission
// for the queue. If the broker refuses the route, Bind logs a warning and binds the queue directly.
// If the queue was deleted and declared again, Bind also reconnects its entry queue.
func (o *Operator) Bind(ctx context.Context, queue string, destinations ...string) error {
	if err := checkQueueName(queue); err != nil {
		return err
	}
	return o.client.WithSession(ctx, func(s *session.Session) error {
		kind := o.kindOf(ctx, s, queue, destinations)
		b := o.newBinder(queue, destinations)
		if err := b.ReconnectEntry(ctx, s); err != nil {
			return err
		}
		return b.Bind(ctx, s, kind)
	})
}

func (o *Operator) newBinder(queue string, destinations []string) *binder.Binder {
	return broker.Internals.NewBinder(o.client.Ladder, queue, destinations, o.client.Logger)
}

// kindOf finds out the kind of a queue as a consumer does, if the route depends on it.
func (o *Operator) kindOf(ctx context.Context, s *session.Session, queue string, destinations []string) route.Kind {
	if len(destinations) == 0 || !broker.HasEntries(o.client.Ladder) {
		return route.Permanent
	}
	info, _ := declare.DiscoverQueue(ctx, s, queue, declare.WithQueueDefaults(string(ladder.Quorum), nil))
	return binder.KindOf(info)
}

// Unbind removes a queue's destinations, whichever route they take; see [ladder.Ladder.Unbind].
func (o *Operator) Unbind(ctx context.Context, queue string, destinations ...string) error {
	if err := checkQueueName(queue); err != nil {
		return err
	}
	return o.client.WithSession(ctx, func(s *session.Session) error {
		return o.newBinder(queue, destinations).Unbind(ctx, s)
	})
}
