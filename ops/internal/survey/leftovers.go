package survey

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
	"github.com/rabbitladder/ladder/ops/internal/site"
)

// Leftovers are the objects of consumers' queues that do not exist. Queues with messages are not
// among them, nor are the marks of a pause.
type Leftovers struct {
	Entries []LeftEntry        // sorted by name
	Failed  []management.Queue // sorted by name
}

// A LeftEntry has the parts of an entry that exist.
type LeftEntry struct {
	Names     entry.Names
	Queue     management.Queue // without a Name if it does not exist
	Exchanges []string         // its own, the bypass and the marks
}

// Counted tells whether the entry is known to be empty. A new queue has no statistics yet.
func (e LeftEntry) Counted() bool { return e.Queue.Name == "" || e.Queue.Messages != nil }

// lookAtLeftovers finds the leftovers. It lists all queues only if an owner is not in the snapshot.
func lookAtLeftovers(ctx context.Context, at *site.Site, s *Snapshot) error {
	entries, err := listEntryParts(ctx, at, s)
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
	spare := func(q management.Queue) {
		delete(entries, entry.Of(at.Ladder.String(), q.Name))
		delete(failed, ladder.FailedQueue(q.Name))
		if key, ok := s.Setting(q, "dead-letter-routing-key").(string); ok {
			delete(failed, key)
		}
	}
	for q := range maps.Values(s.Queue) {
		spare(q)
	}
	if len(entries)+len(failed) == 0 {
		return nil
	}
	all, err := at.Management.Queues(ctx, at.VHost, ".")
	if err != nil {
		return err
	}
	for _, q := range all {
		spare(q)
	}
	if s.Leftovers.Failed, err = withoutBound(ctx, at, slices.Collect(maps.Values(failed))); err != nil {
		return err
	}
	s.Leftovers.Entries = slices.DeleteFunc(slices.Collect(maps.Values(entries)), func(e LeftEntry) bool {
		return !isIdle(e.Queue) || len(s.Bindings[e.Names.Queue()]) > 0
	})
	slices.SortFunc(s.Leftovers.Entries, func(a, b LeftEntry) int { return strings.Compare(a.Names.Queue(), b.Names.Queue()) })
	slices.SortFunc(s.Leftovers.Failed, func(a, b management.Queue) int { return strings.Compare(a.Name, b.Name) })
	return nil
}

// isIdle tells whether the statistics show neither messages nor consumers, nor that a queue is down.
func isIdle(q management.Queue) bool {
	return OrZero(q.Messages)+q.Held()+OrZero(q.Consumers) == 0 && (q.State == "" || q.State == "running" || q.State == "idle")
}

// listEntryParts returns all entries of which a part exists.
func listEntryParts(ctx context.Context, at *site.Site, s *Snapshot) (map[entry.Names]LeftEntry, error) {
	entries := map[entry.Names]LeftEntry{}
	if !site.HasEntries(at.Ladder) {
		return entries, nil
	}
	for names, q := range s.Entries.Queues {
		entries[names] = LeftEntry{Names: names, Queue: q}
	}
	all := entry.Names{Ladder: at.Ladder.String()}
	prefixes := []string{all.Queue(), all.Bypass(), string(all.Isolated()), string(all.Switching())}
	for i, prefix := range prefixes {
		prefixes[i] = regexp.QuoteMeta(prefix)
	}
	exchanges, err := at.Management.Names(ctx, "exchanges", at.VHost, regexp.MustCompile(site.AnyOf(prefixes...)))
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
func withoutBound(ctx context.Context, at *site.Site, queues []management.Queue) ([]management.Queue, error) {
	calls := make([]func() error, len(queues))
	for i, q := range queues {
		calls[i] = func() error {
			bindings, err := at.Management.BindingsTo(ctx, at.VHost, q.Name)
			gone := errors.Is(err, management.ErrNotFound)
			if gone || slices.ContainsFunc(bindings, func(b management.Binding) bool { return b.Source != "" }) {
				queues[i].Name = ""
				return nil
			}
			return err
		}
	}
	if err := site.Concurrently(calls); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(queues, func(q management.Queue) bool { return q.Name == "" }), nil
}
