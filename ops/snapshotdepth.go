package ops

import (
	"context"
	"errors"
	"slices"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/site"
)

// count returns the numbers of a queue, or errUncounted. RabbitMQ reports 0 for a quorum queue that
// does not answer, so count accepts only a plausible 0.
func (o *Operator) count(ctx context.Context, with *session.Session, s *snapshot, queue string) (amqp.Queue, error) {
	state, err := o.ask(ctx, with, s, queue)
	if err == nil && state.Messages == 0 && s.mayHideMessages(queue) {
		err = site.ErrUncounted
	}
	if errors.Is(err, site.ErrUncounted) && !slices.Contains(s.uncounted, queue) {
		s.uncounted = append(s.uncounted, queue)
	}
	return state, err
}

// ask returns the numbers of a queue if they arrive in time.
func (o *Operator) ask(ctx context.Context, with *session.Session, s *snapshot, queue string) (amqp.Queue, error) {
	if q := s.quorum[queue]; s.gaveUp || len(q.Members) > 0 && q.Leader == "" {
		return amqp.Queue{}, site.ErrUncounted
	}
	// A call to a classic queue on a frozen node blocks until the cluster drops that node. The
	// management API may have used up a whole DialTimeout for the same reason.
	limited, cancel := context.WithTimeout(ctx, o.site.Session.DialTimeout/2)
	defer cancel()
	for range site.CountTries {
		state, late, err := site.DeclarePassively(limited, with, queue)
		if limited.Err() != nil && ctx.Err() == nil {
			break
		}
		if err != nil || !late || state.Messages > 0 {
			return state, err
		}
	}
	s.silent = append(s.silent, queue)
	s.gaveUp = len(s.silent) >= site.MostSilent || limited.Err() != nil // the timeout ends the session
	return amqp.Queue{}, site.ErrUncounted
}

// mayHideMessages tells whether a queue that looks empty may have messages. With a member down, our
// node can be the one that is cut off from the leader, so the statistics must agree.
func (s *snapshot) mayHideMessages(queue string) bool {
	hasMessages := func(q management.Queue) bool { return q.Name == queue && q.Ready != nil && *q.Ready > 0 }
	q := s.quorum[queue]
	return s.isStopped(queue) || len(q.Online) < len(q.Members) && (hasMessages(s.queue[queue]) || slices.ContainsFunc(s.listed, hasMessages))
}

// depthOf returns the number of ready messages that a passive declaration reports.
func depthOf(ctx context.Context, with *session.Session, queue string) (int64, error) {
	state, _, err := site.DeclarePassively(ctx, with, queue)
	return int64(state.Messages), err
}
