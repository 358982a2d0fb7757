package snapshot

import (
	"context"
	"errors"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/declare"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// Leftovers are the objects of consumers' queues that do not exist. Queues with messages are not
// among them, nor are the marks of a pause.
type Leftovers struct {
	Entries []LeftoverEntry // sorted by name
	// Failed has the failed queues of those entries. A name alone proves nothing: "payments.failed"
	// can serve a queue "payments-v2".
	Failed map[entry.Names]management.Queue
}

// A LeftoverEntry has the parts of an entry that exist.
type LeftoverEntry struct {
	Names     entry.Names
	Queue     management.Queue // without a Name if it does not exist
	Exchanges []string         // its own, the bypass and the marks
}

// Counted tells whether the entry is known to be empty. A new queue has no statistics yet.
func (e LeftoverEntry) Counted() bool { return e.Queue.Name == "" || e.Queue.Messages != nil }

// findLeftovers finds the leftovers. It lists all queues only if an owner is not in the snapshot.
func findLeftovers(ctx context.Context, client *broker.Client, s *Snapshot) error {
	entries, err := listEntryObjects(ctx, client, s)
	if err != nil {
		return err
	}
	failed := map[string]management.Queue{}
	for _, q := range s.Failed.listed {
		// Other programs have such names, too, but not the delivery limit that consumers declare.
		if limit, _ := Integer(q.Arguments["x-delivery-limit"]); limit == declare.NoDeliveryLimit && isIdle(q) {
			failed[q.Name] = q
		}
	}
	markInUse := func(q management.Queue) {
		delete(entries, entry.Of(client.Ladder.String(), q.Name))
		delete(failed, ladder.FailedQueue(q.Name))
		if key, ok := s.Setting(q, "dead-letter-routing-key").(string); ok {
			delete(failed, key)
		}
	}
	for q := range maps.Values(s.Queue) {
		markInUse(q)
	}
	if len(entries) == 0 {
		return nil
	}
	all, err := client.Management.Queues(ctx, client.VHost, ".")
	if err != nil {
		return err
	}
	for _, q := range all {
		markInUse(q)
	}
	s.Leftovers.Entries = slices.DeleteFunc(slices.Collect(maps.Values(entries)), func(e LeftoverEntry) bool {
		return !isIdle(e.Queue) || len(s.Bindings[e.Names.Queue()]) > 0
	})
	slices.SortFunc(s.Leftovers.Entries, func(a, b LeftoverEntry) int { return strings.Compare(a.Names.Queue(), b.Names.Queue()) })
	left, err := withoutBound(ctx, client, s.leftoverFailedQueues(client.Ladder, failed))
	s.Leftovers.Failed = map[entry.Names]management.Queue{}
	for _, q := range left {
		s.Leftovers.Failed[entry.Of(client.Ladder.String(), sourceQueueOf(q.Name))] = q
	}
	return err
}

func sourceQueueOf(failed string) string { return strings.TrimSuffix(failed, ladder.FailedQueue("")) }

// leftoverFailedQueues returns the failed queues whose entries are leftovers. It omits those that a
// successor may have kept: a lasting queue with a longer name and no failed queue of that name.
func (s *Snapshot) leftoverFailedQueues(l *ladder.Ladder, failed map[string]management.Queue) (left []management.Queue) {
	gone := map[entry.Names]bool{}
	for _, e := range s.Leftovers.Entries {
		gone[e.Names] = true
	}
	successors := slices.DeleteFunc(slices.Clone(s.Consumers.Queues), func(q management.Queue) bool {
		_, hasOwn := s.Queue[ladder.FailedQueue(q.Name)]
		return hasOwn || s.IsTemporary(q)
	})
	for name, q := range failed {
		queue := sourceQueueOf(name)
		if gone[entry.Of(l.String(), queue)] && !slices.ContainsFunc(successors, func(q management.Queue) bool { return strings.Contains(q.Name, queue) }) {
			left = append(left, q)
		}
	}
	return left
}

// isIdle tells whether the statistics show neither messages nor consumers, nor that a queue is down.
func isIdle(q management.Queue) bool {
	return OrZero(q.Messages)+q.Held()+OrZero(q.Consumers) == 0 && (q.State == "" || q.State == "running" || q.State == "idle")
}

// listEntryObjects returns all entries of which a part exists.
func listEntryObjects(ctx context.Context, client *broker.Client, s *Snapshot) (map[entry.Names]LeftoverEntry, error) {
	entries := map[entry.Names]LeftoverEntry{}
	if !broker.HasEntries(client.Ladder) {
		return entries, nil
	}
	for names, q := range s.Entries.Queues {
		entries[names] = LeftoverEntry{Names: names, Queue: q}
	}
	all := entry.Names{Ladder: client.Ladder.String()}
	prefixes := []string{all.Queue(), all.Bypass(), string(all.Isolated()), string(all.Switching())}
	for i, prefix := range prefixes {
		prefixes[i] = regexp.QuoteMeta(prefix)
	}
	exchanges, err := client.Management.Names(ctx, "exchanges", client.VHost, regexp.MustCompile(broker.AnyOf(prefixes...)))
	for _, name := range exchanges {
		if names, ok := entry.Owner(all.Ladder, name); ok {
			e := entries[names]
			e.Names, e.Exchanges = names, append(e.Exchanges, name)
			entries[names] = e
		}
	}
	return entries, err
}

// withoutBound drops the queues that an exchange leads to, such as a consumer's "payment.failed".
func withoutBound(ctx context.Context, client *broker.Client, queues []management.Queue) ([]management.Queue, error) {
	calls := make([]func() error, len(queues))
	for i, q := range queues {
		calls[i] = func() error {
			bindings, err := client.Management.BindingsTo(ctx, client.VHost, q.Name)
			gone := errors.Is(err, management.ErrNotFound)
			if gone || slices.ContainsFunc(bindings, func(b management.Binding) bool { return b.Source != "" }) {
				queues[i].Name = ""
				return nil
			}
			return err
		}
	}
	if err := broker.Concurrently(calls); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(queues, func(q management.Queue) bool { return q.Name == "" }), nil
}
