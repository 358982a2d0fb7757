package ops

import (
	"cmp"
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/site"
)

// lookAtFailed reads the failed queues.
func (o *Operator) lookAtFailed(ctx context.Context, s *snapshot) error {
	queues, err := o.listFailedQueues(ctx, s)
	if err != nil {
		return err
	}
	for _, name := range o.config.FailedQueues {
		q, err := o.site.Management.Queue(ctx, o.site.VHost, name)
		switch {
		case errors.Is(err, management.ErrNotFound):
			s.unseen = append(s.unseen, "the failed queue "+name+": it does not exist")
		case err != nil:
			return err
		default:
			queues = append(queues, q)
		}
	}
	s.failed = []FailedQueue{}
	for _, q := range queues {
		if _, seen := s.queue[q.Name]; !seen {
			s.queue[q.Name] = s.counted(q)
		}
		s.failed = append(s.failed, FailedQueue{Queue: q.Name, Limited: s.readingHarms(q)})
	}
	slices.SortFunc(s.failed, func(a, b FailedQueue) int { return strings.Compare(a.Queue, b.Queue) })
	return nil
}

// listFailedQueues returns the failed queues of the queues that are bound to the ladder, and those
// that are abandoned. Nothing tells the ladder of an abandoned one, so each ladder reports it.
func (o *Operator) listFailedQueues(ctx context.Context, s *snapshot) ([]management.Queue, error) {
	queues, err := o.listQueues(ctx, s, `\.failed$`)
	if err != nil {
		return nil, err
	}
	queues = slices.DeleteFunc(queues, func(q management.Queue) bool {
		_, isEntry := entry.Parse(q.Name)
		return isEntry || slices.Contains(o.config.FailedQueues, q.Name)
	})
	bindings := s.bindings[o.site.Ladder.DeliveryExchange()]
	s.failedFrom = map[string]string{}
	for _, b := range bindings {
		if b.DestinationType == "queue" {
			s.failedFrom[ladder.FailedQueue(b.Destination)] = b.Destination
		}
	}
	if s.abandoned, err = o.findAbandoned(ctx, s, queues, bindings); err != nil {
		return nil, err
	}
	bound := boundQueues(o.site.Ladder.String(), bindings)
	return slices.DeleteFunc(queues, func(q management.Queue) bool { return !bound(s.consumedQueue(q.Name)) && !s.abandoned[q.Name] }), nil
}

// consumedQueue returns the name of the queue that a failed queue belongs to by default. The failed
// queue of a long name has only its hash, so that queue must be bound.
func (s *snapshot) consumedQueue(failed string) string {
	return cmp.Or(s.failedFrom[failed], strings.TrimSuffix(failed, ladder.FailedQueue("")))
}

// findAbandoned returns the failed queues that may have messages, and whose consumer's queue does
// not exist. It lists the broker's queues only if the bindings leave that open.
func (o *Operator) findAbandoned(ctx context.Context, s *snapshot, queues []management.Queue, bindings []management.Binding) (map[string]bool, error) {
	abandoned, bound := map[string]bool{}, boundQueues(o.site.Ladder.String(), bindings)
	for _, q := range queues {
		if bound(q.Name) || orZero(q.Consumers) > 0 {
			continue // it is in use
		}
		// Other programs have such names, too, but not the delivery limit that consumers declare.
		if limit, _ := integer(q.Arguments["x-delivery-limit"]); limit == site.Internals.NoDeliveryLimit() && (q.Messages == nil || *q.Messages > 0) {
			abandoned[q.Name] = true
		}
	}
	for _, q := range queues {
		delete(abandoned, s.consumedQueue(q.Name)) // a consumer's queue, such as "payment.failed"
	}
	for _, b := range bindings {
		if b.DestinationType == "queue" {
			delete(abandoned, ladder.FailedQueue(b.Destination))
		}
	}
	if len(abandoned) == 0 {
		return abandoned, nil
	}
	names, err := o.site.Management.Names(ctx, "queues", o.site.VHost, anyQueueName)
	for _, name := range names {
		delete(abandoned, ladder.FailedQueue(name))
	}
	return abandoned, err
}

var anyQueueName = regexp.MustCompile(".")
