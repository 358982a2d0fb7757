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
	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// Leftovers are the library's objects that remain after users' queues or exchanges were deleted.
// They never include queues with messages, or the exchanges that record a pause.
type Leftovers struct {
	Entries []LeftoverEntry // sorted by name
	// Failed has the unused "*.failed" queue of each LeftoverEntry that has one. Such a queue can
	// still be in use: "payments-v2" may have replaced "payments" but kept "payments.failed".
	Failed map[entry.Names]management.Queue
	// DeadEnds has the delivery exchange's bindings for short-lived queues that are gone.
	DeadEnds []management.Binding
	// Guards has the bindings of the splitters and presence exchanges that are kept by nothing but
	// guards, by exchange.
	Guards map[string][]management.Binding
}

// A LeftoverEntry has the remaining objects of an entry queue. An entry queue buffers due messages
// in front of a consumer's queue.
type LeftoverEntry struct {
	Names     entry.Names
	Queue     management.Queue // has no Name if the entry queue does not exist
	Exchanges []string         // the exchanges that the library declared for this entry queue
	// SplitterIsMark is true if the exchange with the splitter's name is not auto-delete.
	SplitterIsMark bool
}

// KnownEmpty reports whether the entry queue is missing, or empty according to its statistics.
// findLeftovers has already excluded queues whose statistics show messages. So KnownEmpty only
// checks that there are statistics, which a new queue lacks.
func (e LeftoverEntry) KnownEmpty() bool { return e.Queue.Name == "" || e.Queue.Messages != nil }

// findLeftovers fills s.Leftovers. If an entry queue or a presence exchange seems to have lost its
// queue, findLeftovers lists all queues of the virtual host to make sure.
func findLeftovers(ctx context.Context, client *broker.Client, s *Snapshot) error {
	if !broker.HasEntries(client.Ladder) {
		return nil
	}
	exchanges, err := listEntryExchanges(ctx, client)
	if err != nil {
		return err
	}
	entries := s.entryObjects(client.Ladder, exchanges)
	presences := presencesAmong(client.Ladder.String(), exchanges)
	failed := map[string]management.Queue{}
	for _, q := range s.Failed.listed {
		// Other software also names queues "*.failed". We recognize our queues by x-delivery-limit.
		if limit, _ := Integer(q.Arguments["x-delivery-limit"]); limit == declare.NoDeliveryLimit && isIdle(q) {
			failed[q.Name] = q
		}
	}
	markInUse := func(q management.Queue) {
		names := entry.Of(client.Ladder.String(), q.Name)
		delete(entries, names)
		delete(presences, names)
		delete(failed, ladder.FailedQueue(q.Name))
		if key, ok := s.Setting(q, "dead-letter-routing-key").(string); ok {
			delete(failed, key)
		}
	}
	for q := range maps.Values(s.Queue) {
		markInUse(q)
	}
	if len(entries)+len(presences) == 0 {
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
		boundToQueue := e.Names.Exchange() == "" && len(s.Bindings[e.Names.Queue()]) > 0
		return !isIdle(e.Queue) || boundToQueue
	})
	slices.SortFunc(s.Leftovers.Entries, func(a, b LeftoverEntry) int { return strings.Compare(a.Names.Queue(), b.Names.Queue()) })
	if err := readLeftGuards(ctx, client, s, presences); err != nil {
		return err
	}
	left, err := dropBoundQueues(ctx, client, s.leftoverFailedQueues(client.Ladder, failed))
	s.Leftovers.Failed = map[entry.Names]management.Queue{}
	for _, q := range left {
		s.Leftovers.Failed[entry.Of(client.Ladder.String(), sourceQueueOf(q.Name))] = q
	}
	return err
}

func sourceQueueOf(failed string) string { return strings.TrimSuffix(failed, ladder.FailedQueue("")) }

// leftoverFailedQueues returns the "*.failed" queues of the leftover entry queues. It omits a queue
// that may still be in use after a rename. For example, it omits "payments.failed" if there is a
// permanent queue "payments-v2" but no "payments-v2.failed".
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
		mayBeSuccessor := func(q management.Queue) bool { return strings.Contains(q.Name, queue) }
		if gone[entry.Of(l.String(), queue)] && !slices.ContainsFunc(successors, mayBeSuccessor) {
			left = append(left, q)
		}
	}
	return left
}

func isIdle(q management.Queue) bool {
	unused := optional.OrZero(q.Messages)+q.Held()+optional.OrZero(q.Consumers) == 0
	normalState := q.State == "" || q.State == "running" || q.State == "idle"
	return unused && normalState
}

// listEntryExchanges lists the exchanges in front of the users' queues, with the presence exchanges.
func listEntryExchanges(ctx context.Context, client *broker.Client) ([]string, error) {
	all := entry.Names{Ladder: client.Ladder.String()}
	prefixes := append(broker.ExchangePrefixes(client.Ladder), string(all.Isolated()))
	for i, prefix := range prefixes {
		prefixes[i] = regexp.QuoteMeta(prefix)
	}
	pattern := regexp.MustCompile(broker.AnyPrefix(prefixes...))
	return client.Management.Names(ctx, "exchanges", client.VHost, pattern)
}

// entryObjects returns the entry objects of each target that still has its entry queue or one of the
// listed exchanges. It omits entry objects that are still bound to a user's exchange.
func (s *Snapshot) entryObjects(l *ladder.Ladder, exchanges []string) map[entry.Names]LeftoverEntry {
	entries := map[entry.Names]LeftoverEntry{}
	for names, q := range s.Entries.Queues {
		if names.Exchange() == "" {
			entries[names] = LeftoverEntry{Names: names, Queue: q}
		}
	}
	isMissing := func(exchange string) bool { return s.Exchange[exchange].Name == "" }
	for _, exchange := range s.Entries.Exchanges {
		if names := entry.OfExchange(l.String(), exchange); len(s.Bindings[names.Link()]) == 0 {
			entries[names] = LeftoverEntry{
				Names:     names,
				Queue:     s.Entries.Queues[names],
				Exchanges: slices.DeleteFunc(broker.ExchangesBefore(l, exchange), isMissing),
			}
		}
	}
	for _, name := range exchanges {
		names, ok := entry.Owner(l.String(), name)
		if !ok {
			continue
		}
		e := entries[names]
		e.Names = names
		e.Exchanges = append(e.Exchanges, name)
		splitter, exists := s.Exchange[names.Splitter()]
		e.SplitterIsMark = exists && !splitter.AutoDelete
		entries[names] = e
	}
	return entries
}

// dropBoundQueues returns the list without the queues that are gone or bound to an exchange. A
// bound queue is an ordinary queue, even if it has a name such as "payment.failed".
func dropBoundQueues(ctx context.Context, client *broker.Client, queues []management.Queue) ([]management.Queue, error) {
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
	if err := client.Concurrently(calls); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(queues, func(q management.Queue) bool { return q.Name == "" }), nil
}
