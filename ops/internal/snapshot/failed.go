package snapshot

import (
	"cmp"
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// Failed describes the failed queues. A failed queue, such as "orders.failed", stores the messages
// that the consumers of its source queue, "orders", have given up on.
type Failed struct {
	Queues     []FailedQueue   // sorted by name; nil without the management API
	Abandoned  map[string]bool // failed queues whose source queue does not exist
	WrongNames []string        // names in Config.FailedQueues that do not exist

	// IgnoreCounts, if set before the snapshot is read, also lists the failed queues of unbound and
	// deleted queues if they seem empty, have no statistics, or have a consumer.
	IgnoreCounts bool

	listed []management.Queue // all queues named "*.failed" that are not in Config.FailedQueues
}

// A FailedQueue has the message counts of a failed queue. Its fields must match ops.FailedQueue.
type FailedQueue struct {
	Queue                 string
	Ready, Unacknowledged int64
	// Limited is true if reading and requeueing messages can drop or delay them.
	Limited bool
}

func readFailedQueues(ctx context.Context, client *broker.Client, s *Snapshot) error {
	queues, err := listFailedQueues(ctx, client, s)
	if err != nil {
		return err
	}
	for _, name := range client.FailedQueues {
		q, err := client.Management.Queue(ctx, client.VHost, name)
		switch {
		case errors.Is(err, management.ErrNotFound):
			s.Unchecked = append(s.Unchecked, "the failed queue "+name+": it does not exist")
			s.Failed.WrongNames = append(s.Failed.WrongNames, name)
		case err != nil:
			return err
		default:
			queues = append(queues, q)
		}
	}
	s.Failed.Queues = []FailedQueue{}
	for _, q := range queues {
		if _, seen := s.Queue[q.Name]; !seen {
			s.Queue[q.Name] = s.withTotals(q)
		}
		s.Failed.Queues = append(s.Failed.Queues, FailedQueue{Queue: q.Name, Limited: s.UnsafeToRead(q)})
	}
	slices.SortFunc(s.Failed.Queues, func(a, b FailedQueue) int { return strings.Compare(a.Queue, b.Queue) })
	return nil
}

// AllFailedQueues returns s.Failed.Queues with the failed queues of s.Consumers.Unbound, by name.
func (s *Snapshot) AllFailedQueues() []FailedQueue {
	all := slices.Clone(s.Failed.Queues)
	for _, q := range s.Failed.listed {
		_, isUnbound := s.Consumers.Unbound[q.Name]
		isCounted := q.Ready != nil || s.Failed.IgnoreCounts
		if isUnbound && isCounted {
			all = append(all, FailedQueue{q.Name, optional.OrZero(q.Ready), optional.OrZero(q.Unacknowledged), s.UnsafeToRead(q)})
		}
	}
	slices.SortFunc(all, func(a, b FailedQueue) int { return strings.Compare(a.Queue, b.Queue) })
	return all
}

// UnrelatedFailedQueues returns the sorted names of the queues that are named like failed queues,
// but are neither among [Snapshot.AllFailedQueues] nor consumers' queues of the ladder.
func (s *Snapshot) UnrelatedFailedQueues() (names []string) {
	related := map[string]bool{}
	for _, q := range s.AllFailedQueues() {
		related[q.Queue] = true
	}
	for _, q := range s.Consumers.Queues {
		related[q.Name] = true
	}
	for _, q := range s.Failed.listed {
		if !related[q.Name] {
			names = append(names, q.Name)
		}
	}
	slices.Sort(names)
	return names
}

// MissingFailedQueues returns the failed queues that should exist but do not. Each queue that gets
// retries from the ladder should have a failed queue.
func (s *Snapshot) MissingFailedQueues(l *ladder.Ladder) []string {
	listed := map[entry.Names]bool{}
	for _, q := range s.Consumers.Queues {
		listed[entry.Of(l.String(), q.Name)] = true
	}
	missing := slices.Clone(s.Failed.WrongNames)
	for _, b := range s.Bindings[l.DeliveryExchange()] {
		if b.DestinationType != string(ladder.ToQueue) || !entry.BindsRetries(b.Key) {
			continue
		}
		queue := b.Destination
		if names, isEntry := entryOfBinding(l.String(), b); isEntry {
			if listed[names] {
				continue // a queue also has an entry queue if no consumer of ours has bound it
			}
			queue = names.Target()
		}
		if _, exists := s.Queue[ladder.FailedQueue(queue)]; queue != "" && !exists {
			missing = append(missing, ladder.FailedQueue(queue))
		}
	}
	slices.Sort(missing)
	return slices.Compact(missing)
}

// listFailedQueues returns the failed queues whose source queue is bound to the ladder or no longer
// exists. An abandoned failed queue cannot be traced to a ladder, so every ladder reports it.
func listFailedQueues(ctx context.Context, client *broker.Client, s *Snapshot) ([]management.Queue, error) {
	queues, err := listQueues(ctx, client, s, `\.failed$`)
	if err != nil {
		return nil, err
	}
	queues = slices.DeleteFunc(queues, func(q management.Queue) bool {
		_, isEntry := entry.Parse(q.Name)
		return isEntry || strings.Contains(q.Name, entry.Names{}.Sink()) || slices.Contains(client.FailedQueues, q.Name)
	})
	bindings := s.Bindings[client.Ladder.DeliveryExchange()]
	sourceOf := s.SourceQueueFunc(client.Ladder)
	if s.Failed.Abandoned, err = s.findAbandoned(ctx, client, queues, bindings, sourceOf); err != nil {
		return nil, err
	}
	bound := isBoundFunc(client.Ladder.String(), bindings)
	s.Failed.listed = slices.Clone(queues)
	isUnrelated := func(q management.Queue) bool { return !bound(sourceOf(q.Name)) && !s.Failed.Abandoned[q.Name] }
	return slices.DeleteFunc(queues, isUnrelated), nil
}

// SourceQueueFunc returns a function that maps a failed queue to its source queue. A long name of a
// failed queue is shortened with a hash. Such a name can be mapped only if the source queue is
// bound to the ladder.
func (s *Snapshot) SourceQueueFunc(l *ladder.Ladder) func(failed string) string {
	bound := map[string]string{}
	for _, b := range s.Bindings[l.DeliveryExchange()] {
		if b.DestinationType == "queue" {
			bound[ladder.FailedQueue(b.Destination)] = b.Destination
		}
	}
	return func(failed string) string {
		return cmp.Or(bound[failed], strings.TrimSuffix(failed, ladder.FailedQueue("")))
	}
}

// findAbandoned returns the failed queues that may have messages and whose source queue does not
// exist. A binding proves that a source queue exists. So findAbandoned asks the API for all queue
// names only if some source queue is not bound.
func (s *Snapshot) findAbandoned(
	ctx context.Context, client *broker.Client, queues []management.Queue, bindings []management.Binding, sourceOf func(string) string,
) (map[string]bool, error) {
	abandoned := map[string]bool{}
	bound := isBoundFunc(client.Ladder.String(), bindings)
	for _, q := range queues {
		if bound(q.Name) {
			continue // the queue is in use
		}
		// Other software also names queues "*.failed". We recognize our queues by x-delivery-limit.
		limit, _ := Integer(q.Arguments["x-delivery-limit"])
		mayHaveMessages := q.Messages == nil || *q.Messages > 0
		needsAttention := mayHaveMessages && optional.OrZero(q.Consumers) == 0
		if limit == declare.NoDeliveryLimit && (needsAttention || s.Failed.IgnoreCounts) {
			abandoned[q.Name] = true
		}
	}
	for _, q := range queues {
		// A queue such as "payment.failed" is an ordinary queue if it has its own failed queue.
		delete(abandoned, sourceOf(q.Name))
	}
	for _, b := range bindings {
		if b.DestinationType == "queue" {
			delete(abandoned, ladder.FailedQueue(b.Destination))
		}
	}
	if len(abandoned) == 0 {
		return abandoned, nil
	}
	names, err := client.Management.Names(ctx, "queues", client.VHost, anyQueueName)
	for _, name := range names {
		delete(abandoned, ladder.FailedQueue(name))
	}
	return abandoned, err
}

var anyQueueName = regexp.MustCompile(".")

// maxRecountedQueues limits how many failed queues with statistics are also counted by AMQP.
const maxRecountedQueues = 50

// selectFailedQueuesToCount returns the failed queues to count by AMQP: all that lack valid
// statistics, and the fullest of the rest.
func (s *Snapshot) selectFailedQueuesToCount() (unknown, fullest []string) {
	for _, q := range s.Failed.Queues {
		if s.Queue[q.Queue].Ready == nil || s.IsUnavailable(q.Queue) {
			unknown = append(unknown, q.Queue)
		} else {
			fullest = append(fullest, q.Queue)
		}
	}
	slices.SortStableFunc(fullest, func(a, b string) int {
		return cmp.Compare(optional.OrZero(s.Queue[b].Messages), optional.OrZero(s.Queue[a].Messages))
	})
	return unknown, fullest[:min(len(fullest), maxRecountedQueues)]
}

func (s *Snapshot) updateFailedCounts() {
	for i, q := range s.Failed.Queues {
		ready, _ := s.Depth(q.Queue)
		s.Failed.Queues[i].Ready = optional.OrZero(ready)
		s.Failed.Queues[i].Unacknowledged = s.BeingRead(q.Queue)
	}
}
