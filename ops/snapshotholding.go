package ops

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/holding"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/site"
)

// holdingPart returns the holding queues with their exchanges and bindings. It omits the objects
// for test messages: a fault in those only makes publishers use the levels.
func holdingPart(l *ladder.Ladder) ladder.Topology {
	t, names := l.Holding(), l.HoldingQueues()
	t.Exchanges = slices.DeleteFunc(t.Exchanges, func(e ladder.Exchange) bool { return !slices.Contains(names, e.Name) })
	t.Queues = slices.DeleteFunc(t.Queues, func(q ladder.Queue) bool { return !slices.Contains(names, q.Name) })
	t.Bindings = slices.DeleteFunc(t.Bindings, func(b ladder.Binding) bool { return !slices.Contains(names, b.Source) })
	return t
}

// heldBy returns the number of messages that the management API listed for a ladder's holding
// queues.
func (s *snapshot) heldBy(l *ladder.Ladder) (n int64) {
	names := l.HoldingQueues()
	for _, q := range s.listed {
		if q.Messages != nil && slices.Contains(names, q.Name) {
			n += *q.Messages
		}
	}
	return n
}

// lookAtHolding reads the ready messages and the consumers of the holding queues. Without the
// management API, it also finds out which of them exist.
func (o *Operator) lookAtHolding(ctx context.Context, with *session.Session, s *snapshot) error {
	if s.listedSeen {
		_, err := o.readHolding(ctx, with, s, s.holding...)
		return err
	}
	if !holding.Offered(o.site.Ladder, with) {
		return nil
	}
	// The broker logs an error for each missing queue, so try the first and the last one first.
	names := o.site.Ladder.HoldingQueues()
	found, err := o.readHolding(ctx, with, s, names[0], names[len(names)-1])
	if len(found) == 0 {
		return err
	}
	s.unseen = append(s.unseen, "the arguments of the holding queues, and how many messages wait in them: this needs the management API")
	s.holding, err = o.readHolding(ctx, with, s, names...)
	return err
}

// readHolding reads the current numbers of holding queues, and returns the queues that answered.
func (o *Operator) readHolding(ctx context.Context, with *session.Session, s *snapshot, names ...string) (found []string, err error) {
	// Publishers use no holding queue on older brokers, so a consumer does no harm there.
	used := holding.VersionHolds(with.Version()) || holding.VersionHolds(s.version)
	for _, name := range names {
		state, err := o.count(ctx, with, s, name)
		switch refused, ok := site.Refusal(err); {
		case err == nil:
			s.ready[name], s.consumed[name] = int64(state.Messages), used && state.Consumers > 0
			found = append(found, name)
		case errors.Is(err, site.ErrUncounted):
		case !ok || ctx.Err() != nil:
			return nil, site.During(ctx, "look into queue "+name, err)
		case refused.Code != amqp.NotFound && s.listedSeen:
			s.unseen = append(s.unseen, "the depth of queue "+name+": "+refused.Reason)
		}
	}
	return found, nil
}

const (
	// These make about five seconds.
	readySamples = 50
	readyPause   = 100 * time.Millisecond
)

// lookForBlocked finds holding queues whose ready messages do not leave. A busy queue always has
// some, but their number soon falls.
func (o *Operator) lookForBlocked(ctx context.Context, with *session.Session, s *snapshot) error {
	s.blocked = slices.DeleteFunc(slices.Clone(s.holding), func(name string) bool { return s.ready[name] == 0 || s.isStopped(name) })
	for i := 0; i < readySamples && len(s.blocked) > 0; i++ {
		// With equal pauses, a publisher with the same rhythm would always show the same number.
		if err := await.Sleep(ctx, rand.N(2*readyPause)); err != nil {
			return err
		}
		before := maps.Clone(s.ready)
		found, err := o.readHolding(ctx, with, s, s.blocked...)
		if err != nil {
			return err
		}
		s.blocked = slices.DeleteFunc(found, func(name string) bool { return s.ready[name] < before[name] })
	}
	return nil
}
