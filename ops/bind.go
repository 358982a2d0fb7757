package ops

import (
	"context"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/binder"
	"github.com/rabbitladder/ladder/internal/declare"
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
		b := o.examiningBinder(ctx, s, queue, destinations)
		if broker.HasEntries(o.client.Ladder) && b.CheckEntryExists(ctx, s) == nil {
			if err := b.DeclareEntry(ctx, s); err != nil {
				return err
			}
		}
		return b.BindDestinations(ctx, s, destinations)
	})
}

// examiningBinder returns a binder that knows the kind of its queue, as a consumer's does.
func (o *Operator) examiningBinder(ctx context.Context, s *session.Session, queue string, destinations []string) *binder.Binder {
	b := broker.Internals.NewBinder(o.client.Ladder, queue, o.client.Logger)
	if len(destinations) > 0 && broker.HasEntries(o.client.Ladder) {
		info, _ := declare.DiscoverQueue(ctx, s, queue, declare.WithQueueDefaults(string(ladder.Quorum), nil))
		b.SetKind(binder.KindOf(info))
	}
	return b
}

// Unbind removes a queue's destinations, whichever route they take; see [ladder.Ladder.Unbind].
func (o *Operator) Unbind(ctx context.Context, queue string, destinations ...string) error {
	if err := checkQueueName(queue); err != nil {
		return err
	}
	return o.client.WithSession(ctx, func(s *session.Session) error {
		return broker.Internals.NewBinder(o.client.Ladder, queue, o.client.Logger).Unbind(ctx, s, destinations)
	})
}
