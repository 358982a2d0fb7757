package snapshot

import (
	"context"
	"errors"
	"slices"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/session"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// Depths are the numbers of ready messages that AMQP reports. Unlike statistics, they are current.
type Depths struct {
	Ready         map[string]int64 // by queue
	WithConsumers []string         // queues with a consumer, which may be an operator reading messages
	Refused       []string         // queues that the broker refused to count, although they may exist
	Uncounted     []string         // queues that have no leader or do not answer
	TimedOut      []string         // the subset of Uncounted that timed out
	Aborted       bool             // counting stopped after timeouts, and skipped the remaining queues
	OutOfTime     bool             // the caller's budget has run out, which says nothing about the broker
}

// hasEnded reports whether no more queues are counted.
func (d *Depths) hasEnded() bool { return d.Aborted || d.OutOfTime }

// ReadDepths counts the ready messages in the ladder's queues, in the queues for failed messages,
// and in sibling ladders. A sibling has the same name, but another unit or number of levels.
func ReadDepths(ctx context.Context, client *broker.Client, sess *session.Session, s *Snapshot) error {
	unknown, fullest := s.selectFailedQueuesToCount()
	required := append(broker.QueueNames(broker.TopologyWithParking(client.Ladder)), unknown...)
	counter := newCounter(ctx, client, sess, s, required)
	for _, name := range required {
		state, err := counter.count(ctx, name)
		refused, ok := broker.AsRefusal(err)
		switch {
		case err == nil:
			s.Depths.Ready[name] = int64(state.Messages)
		case errors.Is(err, broker.ErrUncounted): // reported below
		case errors.Is(err, ladder.ErrTopologyMissing): // a missing queue has no depth
		case errors.Is(err, session.ErrRefusalLost):
			s.Depths.Refused = append(s.Depths.Refused, name)
			if s.UsedAPI {
				s.Unchecked = append(s.Unchecked, "the depth of queue "+name+": "+session.ErrRefusalLost.Error())
			}
		case !ok || ctx.Err() != nil:
			return broker.WrapError(ctx, "look into queue "+name, err)
		case session.NodeDown(refused):
			// Before RabbitMQ 4, the management API does not list a queue whose node is down.
			s.Queue[name] = management.Queue{Name: name, State: NodeDown}
			s.Depths.Refused = append(s.Depths.Refused, name)
		case refused.Code != amqp.NotFound:
			s.Depths.Refused = append(s.Depths.Refused, name)
			if s.UsedAPI {
				s.Unchecked = append(s.Unchecked, "the depth of queue "+name+": "+refused.Reason)
			}
		}
	}
	if err := refreshDepths(ctx, client, sess, s, fullest); err != nil {
		return err
	}
	s.updateFailedCounts()
	for i := range s.Ladders.Siblings {
		countSibling(ctx, client, sess, s, &s.Ladders.Siblings[i])
	}
	if err := readStoppedDepths(ctx, client, sess, s); err != nil {
		return err
	}
	err := readHoldingDepths(ctx, client, sess, s)
	if s.Depths.Aborted {
		// A graceful close would wait until the broker has asked each silent queue of a batch.
		sess.Drop(broker.ErrUncounted)
	}
	slices.Sort(s.Depths.Uncounted)
	if s.Depths.OutOfTime {
		s.Unchecked = append(s.Unchecked, uncheckedOutOfTime)
	} else if len(s.Depths.Uncounted) > 0 {
		s.Unchecked = append(s.Unchecked, "the depth of "+broker.Abbreviate(s.Depths.Uncounted)+": no leader, or no answer")
	}
	return err
}

// refreshDepths counts the queues' messages by AMQP, because the statistics may be stale. It stops
// at the first missing permission, so that the broker does not log an error for every queue.
func refreshDepths(ctx context.Context, client *broker.Client, sess *session.Session, s *Snapshot, names []string) error {
	counter := newCounter(ctx, client, sess, s, names)
	for _, name := range names {
		state, err := counter.count(ctx, name)
		switch refused, ok := broker.AsRefusal(err); {
		case err == nil:
			s.Depths.Ready[name] = int64(state.Messages)
		case errors.Is(err, broker.ErrUncounted), errors.Is(err, ladder.ErrTopologyMissing), errors.Is(err, session.ErrRefusalLost):
		case !ok || ctx.Err() != nil:
			return broker.WrapError(ctx, "look into queue "+name, err)
		case refused.Code == amqp.AccessRefused:
			return nil
		}
	}
	return nil
}

// mayHideMessages reports whether a queue that AMQP shows as empty may have messages. If a member
// of a quorum queue is offline, our node may be cut off from the leader. We then distrust a count
// of 0 if the statistics show ready messages.
func (s *Snapshot) mayHideMessages(queue string) bool {
	if s.IsUnavailable(queue) {
		return true
	}
	if q := s.Quorum[queue]; len(q.Online) >= len(q.Members) {
		return false
	}
	hasMessages := func(q management.Queue) bool { return q.Name == queue && q.Ready != nil && *q.Ready > 0 }
	return hasMessages(s.Queue[queue]) || slices.ContainsFunc(s.Ladders.listed, hasMessages)
}

// Depth returns a queue's number of ready messages (nil if unknown), and whether the queue exists.
func (s *Snapshot) Depth(queue string) (*int64, bool) {
	if n, ok := s.Depths.Ready[queue]; ok {
		return &n, true
	}
	q, ok := s.Queue[queue]
	if slices.Contains(s.Depths.Uncounted, queue) {
		return nil, ok || !s.UsedAPI
	}
	return q.Ready, ok
}
