package ops

import (
	"context"
	"errors"
	"slices"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/site"
)

const onlyManaged = "bindings, policies, alarms, messages in dead-letter workers, and queues without a leader, which look empty: "

// look takes a snapshot.
func (o *Operator) look(ctx context.Context) (*snapshot, error) {
	s := newSnapshot()
	if o.site.Management == nil {
		s.unseen = append(s.unseen, onlyManaged+"this needs the management API, and no URL of it is configured")
	} else if err := o.lookManaged(ctx, s); err != nil {
		if !site.CanContinueWithoutAPI(ctx, err) || errors.Is(err, ladder.ErrNotConnected) {
			return nil, err
		}
		s.failure = err
		s.unseen = append(s.unseen, onlyManaged+err.Error())
	}
	s.applyLeaders()
	return s, o.site.Connected(ctx, func(session *session.Session) error {
		if s.version == "" {
			s.version = session.Version()
		}
		return o.lookAMQP(ctx, session, s)
	})
}

// lookAMQP reads the depths of the queues. Without the management API, it also checks all objects.
func (o *Operator) lookAMQP(ctx context.Context, with *session.Session, s *snapshot) error {
	if err := o.lookAtDepths(ctx, with, s); err != nil {
		return err
	}
	if err := o.lookForBlocked(ctx, with, s); err != nil || s.managed || s.gaveUp {
		return err
	}
	var errs map[string]error
	errs, s.legacy = site.Internals.VerifyEach(ctx, o.site.Ladder, with)
	for what, err := range errs {
		var mismatch *ladder.TopologyMismatchError
		_, refused := site.Refusal(err)
		switch {
		case errors.As(err, &mismatch):
			s.mismatches = append(s.mismatches, mismatch)
		case errors.Is(err, ladder.ErrTopologyMissing):
			s.missing = append(s.missing, what)
		case !refused || ctx.Err() != nil:
			return site.During(ctx, "verify "+what, err)
		default:
			s.refused, s.reason = append(s.refused, what), err.Error()
		}
	}
	slices.Sort(s.missing)
	slices.SortFunc(s.mismatches, func(a, b *ladder.TopologyMismatchError) int { return strings.Compare(a.Object, b.Object) })
	o.lookForEarlyDefault(ctx, with, s)
	return nil
}

// lookAtDepths reads the number of ready messages of the ladder's queues, of failed queues and of
// the siblings.
func (o *Operator) lookAtDepths(ctx context.Context, with *session.Session, s *snapshot) error {
	unknown, fullest := s.failedToCount()
	for _, name := range append(queueNames(site.WithParking(o.site.Ladder)), unknown...) {
		state, err := o.count(ctx, with, s, name)
		refused, ok := site.Refusal(err)
		switch {
		case err == nil:
			s.ready[name] = int64(state.Messages)
		case errors.Is(err, site.ErrUncounted): // reported below
		case !ok || ctx.Err() != nil:
			return site.During(ctx, "look into queue "+name, err)
		case session.NodeDown(refused):
			// Before version 4, RabbitMQ's management API does not list such a queue.
			s.queue[name] = management.Queue{Name: name, State: nodeDown}
			s.unknown = append(s.unknown, name)
		case refused.Code != amqp.NotFound:
			s.unknown = append(s.unknown, name)
			if s.managed {
				s.unseen = append(s.unseen, "the depth of queue "+name+": "+refused.Reason)
			}
		}
	}
	if err := o.recount(ctx, with, s, fullest); err != nil {
		return err
	}
	s.countFailed()
	for i := range s.siblings {
		o.countSibling(ctx, with, s, &s.siblings[i])
	}
	err := o.lookAtHolding(ctx, with, s)
	if len(s.uncounted) > 0 {
		s.unseen = append(s.unseen, "the depth of "+site.Some(s.uncounted)+": no leader, or no answer")
	}
	return err
}

// queueNames returns the names of all queues of a topology.
func queueNames(t ladder.Topology) []string {
	var names []string
	for _, q := range t.Queues {
		names = append(names, q.Name)
	}
	return names
}
