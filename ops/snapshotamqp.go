package ops

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
)

// look takes a snapshot.
func (o *Operator) look(ctx context.Context) (*snapshot, error) {
	s := newSnapshot()
	if o.management == nil {
		s.unseen = append(s.unseen, "bindings, policies, alarms and messages in dead-letter workers: this needs the management API, and no URL of it is configured")
	} else if err := o.lookManaged(ctx, s); err != nil {
		if !canContinueWithoutAPI(ctx, err) {
			return nil, err
		}
		s.managed, s.failure = false, err
		s.unseen = append(s.unseen, "bindings, policies, alarms and messages in dead-letter workers: "+err.Error())
	}
	return s, o.connected(ctx, func(session *session.Session) error {
		if s.version == "" {
			s.version = session.Version()
		}
		return o.lookAMQP(ctx, session, s)
	})
}

// lookAMQP reads the depths of the queues. Without the management API, it also checks all objects.
func (o *Operator) lookAMQP(ctx context.Context, with *session.Session, s *snapshot) error {
	if err := o.lookAtDepths(ctx, with, s, queueNames(withParking(o.ladder))); err != nil {
		return err
	}
	if err := s.lookForBlocked(ctx, with); err != nil || s.managed {
		return err
	}
	var errs map[string]error
	errs, s.legacy = verifyEach(ctx, o.ladder, with)
	for what, err := range errs {
		var mismatch *ladder.TopologyMismatchError
		_, refused := refusal(err)
		switch {
		case errors.As(err, &mismatch):
			s.mismatches = append(s.mismatches, mismatch)
		case errors.Is(err, ladder.ErrTopologyMissing):
			s.missing = append(s.missing, what)
		case !refused || ctx.Err() != nil:
			return during(ctx, "verify "+what, err)
		default:
			s.refused, s.reason = append(s.refused, what), err.Error()
		}
	}
	slices.Sort(s.missing)
	slices.SortFunc(s.mismatches, func(a, b *ladder.TopologyMismatchError) int { return strings.Compare(a.Object, b.Object) })
	o.lookForEarlyDefault(ctx, with, s)
	return nil
}

// lookAtDepths reads the number of ready messages of each queue, of the holding queues and of the
// siblings.
func (o *Operator) lookAtDepths(ctx context.Context, with *session.Session, s *snapshot, names []string) error {
	for _, name := range names {
		ready, err := depthOf(ctx, with, name)
		refused, ok := refusal(err)
		switch {
		case err == nil:
			s.ready[name] = ready
		case !ok || ctx.Err() != nil:
			return during(ctx, "look into queue "+name, err)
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
	for i := range s.siblings {
		s.siblings[i].count(ctx, with, s.heldBy(s.siblings[i].Ladder)+s.inEntries[s.siblings[i].Name])
	}
	return o.lookAtHolding(ctx, with, s)
}

// depthOf returns the number of ready messages that a passive declaration reports.
func depthOf(ctx context.Context, with *session.Session, queue string) (ready int64, err error) {
	err = with.Do(ctx, func(ch *amqp.Channel) error {
		state, err := ch.QueueDeclarePassive(queue, true, false, false, false, nil)
		ready = int64(state.Messages)
		return err
	})
	return ready, err
}

// queueNames returns the names of all queues of a topology.
func queueNames(t ladder.Topology) []string {
	var names []string
	for _, q := range t.Queues {
		names = append(names, q.Name)
	}
	return names
}

// lookAtParked reads a sample of the parked messages, unless that counts against a delivery limit.
func (o *Operator) lookAtParked(ctx context.Context, s *snapshot) error {
	name := o.ladder.ParkingQueue()
	const what = "a sample of what is parked: "
	switch {
	case s.ready[name] == 0:
		return nil
	case !s.managed && o.ladder.Config().QueueType == ladder.Quorum:
		s.unseen = append(s.unseen, what+"the queue may have a delivery limit, which only the management API shows, and each look would count")
		return nil
	case s.managed && s.limitsDeliveries(s.queue[name]):
		s.unseen = append(s.unseen, what+"the queue has a delivery limit, and each look would count")
		return nil
	}
	sample, err := o.ListParked(ctx, sampleSize)
	if err != nil && ctx.Err() == nil {
		s.unseen = append(s.unseen, what+err.Error())
		return nil
	}
	s.parked = sample
	return err
}

// sampleSize is how many parked messages a report shows.
const sampleSize = 5

// lookForEarlierMessages finds out whether a message still waits that was published before the
// broker started. It reads only the first message of each level, which has been there longest.
func (o *Operator) lookForEarlierMessages(ctx context.Context, s *snapshot) error {
	if s.started.IsZero() || !o.format.dated {
		return nil
	}
	return o.connected(ctx, func(with *session.Session) error {
		for k := range o.ladder.Config().Levels {
			name := o.ladder.Level(k)
			if s.waited || s.ready[name] == 0 || s.limitsDeliveries(s.queue[name]) {
				continue
			}
			if err := o.readQueueOn(ctx, with, name, func(r *reader) error {
				r.most = 1
				raw, ok, err := r.next(ctx)
				if !ok || err != nil {
					return err
				}
				r.keep(raw)
				d := o.ladder.ParseDelivery(raw)
				units, _, err := o.ladder.ParseKey(raw.RoutingKey)
				if err == nil && units > 0 && !d.NotBefore.IsZero() {
					latest := d.NotBefore.Add(-time.Duration(units-1) * o.ladder.Config().Unit) // delays are rounded up to units
					// With slack, a message waits longer than it must. Its timestamp can be from an
					// earlier publish. So both must be before the start.
					before := s.started.Add(-statisticsAge)
					s.waited = latest.Before(before) && raw.Timestamp.Before(before)
				}
				return nil
			}); err != nil {
				return err
			}
		}
		return nil
	})
}
