package snapshot

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// Entries describes the ladder's entry queues. An entry queue buffers due messages in front of one
// consumer's queue (the "target"), so that a full target does not block the levels.
type Entries struct {
	Queues      map[entry.Names]management.Queue
	BacklogAge  map[entry.Names]time.Duration // how long each entry queue's messages have waited
	Splitters   []entry.Names                 // the queues for which an exchange has the name of a splitter
	IsolatesNew bool                          // new queues get all their messages through an entry queue from the start
	// Exchanges has the sorted names of the users' exchanges that have some or all of their entry
	// objects.
	Exchanges []string
}

// entryOfBinding returns the entry queue that a binding leads to, directly or through a splitter.
func entryOfBinding(ladderName string, b management.Binding) (entry.Names, bool) {
	if b.DestinationType == "exchange" {
		return splitterOf(ladderName, b.Destination)
	}
	names, ok := entry.Parse(b.Destination)
	return names, ok && names.Ladder == ladderName
}

// extractEntries removes all entry queues from s.Ladders.listed, and puts l's into s.Entries.
func (s *Snapshot) extractEntries(l *ladder.Ladder) {
	s.Ladders.listed = slices.DeleteFunc(s.Ladders.listed, func(q management.Queue) bool {
		names, ok := entry.Parse(q.Name)
		if ok {
			s.Ladders.EntryMessages[names.Ladder] += q.Held()
		}
		if ok && names.Ladder == l.String() {
			s.Entries.Queues[names] = q
			s.Queue[q.Name] = q
			s.Entries.addExchange(names.Exchange())
		}
		return ok
	})
}

func readEntries(ctx context.Context, client *broker.Client, s *Snapshot) error {
	if !broker.HasEntries(client.Ladder) && len(s.Entries.Queues) == 0 {
		return nil
	}
	if err := readSplitters(ctx, client, s); err != nil {
		return err
	}
	entries := slices.Collect(maps.Keys(s.Entries.Queues))
	var inputs []string
	for _, names := range s.Entries.Splitters {
		inputs = append(inputs, names.Input())
		if _, exists := s.Entries.Queues[names]; !exists {
			entries = append(entries, names)
		}
	}
	if err := readBindings(ctx, client, s, append(entryExchanges(entries), inputs...)); err != nil {
		return err
	}
	if err := readSplitterBindings(ctx, client, s); err != nil {
		return err
	}
	if err := readEntryTargets(ctx, client, s, entries); err != nil {
		return err
	}
	return readBacklogAges(ctx, client, s, s.NonEmptyEntries())
}

// readFullestEntries reads only the fullest entry queues, because each takes three requests.
func readFullestEntries(ctx context.Context, client *broker.Client, s *Snapshot) error {
	fullest := s.NonEmptyEntries()
	fullest = fullest[:min(len(fullest), broker.MaxConcurrency)]
	if err := readBindings(ctx, client, s, entryExchanges(fullest)); err != nil {
		return err
	}
	if err := readEntryTargets(ctx, client, s, fullest); err != nil {
		return err
	}
	exchanges := slices.DeleteFunc(slices.Clone(s.Entries.Exchanges), func(name string) bool {
		return !slices.Contains(fullest, entry.OfExchange(client.Ladder.String(), name))
	})
	if err := readSubscribers(ctx, client, s, exchanges); err != nil {
		return err
	}
	return readBacklogAges(ctx, client, s, fullest)
}

func entryExchanges(entries []entry.Names) (exchanges []string) {
	for _, names := range entries {
		exchanges = append(exchanges, names.Queue())
	}
	return exchanges
}

// readEntryTargets reads the target queues. The entry exchanges' bindings must have been read before.
func readEntryTargets(ctx context.Context, client *broker.Client, s *Snapshot, entries []entry.Names) error {
	var queues []string
	for _, names := range entries {
		if queue := s.ExpectedTarget(names); queue != "" {
			queues = append(queues, queue)
		}
	}
	return readQueues(ctx, client, s, queues)
}

// BoundTarget returns the target queue that an entry exchange has a binding to, or "".
func (s *Snapshot) BoundTarget(names entry.Names) string {
	return findTarget(s.Bindings[names.Queue()], names)
}

// ExpectedTarget returns the queue that an entry queue should deliver to, even if the binding is
// missing. It returns "" if only a hash of the target's name is known.
func (s *Snapshot) ExpectedTarget(names entry.Names) string {
	if queue := cmp.Or(names.Target(), s.BoundTarget(names), findTarget(s.Bindings[names.Splitter()], names)); queue != "" {
		return queue
	}
	return findTarget(s.Bindings[names.Ladder+".delivery"], names)
}

func findTarget(bindings []management.Binding, names entry.Names) string {
	for _, b := range bindings {
		if b.DestinationType == "queue" && entry.Of(names.Ladder, b.Destination) == names {
			return b.Destination
		}
	}
	return ""
}

// NonEmptyEntries returns the entry queues that have messages, the fullest first.
func (s *Snapshot) NonEmptyEntries() []entry.Names {
	held := func(names entry.Names) int64 { return s.Entries.Queues[names].Held() }
	all := slices.Collect(maps.Keys(s.Entries.Queues))
	all = slices.DeleteFunc(all, func(names entry.Names) bool { return held(names) == 0 })
	slices.SortFunc(all, func(a, b entry.Names) int {
		return cmp.Or(
			cmp.Compare(held(b), held(a)),
			cmp.Compare(a.Queue(), b.Queue()),
		)
	})
	return all
}

// readBacklogAges fills s.Entries.BacklogAge. It uses the broker's history of queue lengths, so it
// need not wait for samples.
func readBacklogAges(ctx context.Context, client *broker.Client, s *Snapshot, entries []entry.Names) error {
	var mu sync.Mutex
	var calls []func() error
	for _, names := range entries {
		calls = append(calls, func() error {
			age, err := backlogAge(ctx, client, names.Queue())
			if errors.Is(err, management.ErrNotFound) {
				return nil
			}
			mu.Lock()
			defer mu.Unlock()
			s.Entries.BacklogAge[names] = age
			return err
		})
	}
	return client.Concurrently(calls)
}

// backlogAge returns a lower bound of the age of an entry queue's backlog, up to an hour.
func backlogAge(ctx context.Context, client *broker.Client, queue string) (time.Duration, error) {
	_, lengths, err := fetchHistory(ctx, client, queue, func(past []management.Sample) bool {
		return stallDuration(past).Milliseconds() == past[0].At-past[len(past)-1].At
	})
	return max(0, stallDuration(lengths)-2*HistoryInterval), err // the first and last sample times are rounded
}

// stallDuration returns how long an entry queue has been non-empty without becoming shorter. It
// ignores about one decrease per workerRetryInterval: a blocked dead-letter worker retries that
// often, and then delivers only as many messages as fit into the target.
func stallDuration(lengths []management.Sample) (age time.Duration) {
	var nextFall time.Duration
	for i, l := range lengths {
		ago := time.Duration(lengths[0].At-l.At) * time.Millisecond
		fell := i > 0 && l.Messages > lengths[i-1].Messages
		progressed := fell && (l.Messages < WorkerPrefetch || ago < nextFall)
		if l.Messages == 0 || progressed {
			break
		}
		if fell {
			nextFall = ago + workerRetryInterval - time.Minute
		}
		age = ago
	}
	return age
}

// workerRetryInterval is the default of RabbitMQ's dead_letter_worker_publisher_confirm_timeout.
const workerRetryInterval = 3 * time.Minute

// IsEntryStuck reports whether an entry queue's messages are stuck. A busy entry queue always has a
// few, so they count as stuck only if the backlog is old or has a visible cause, such as a full
// target.
func (s *Snapshot) IsEntryStuck(names entry.Names) bool {
	q := s.Entries.Queues[names]
	age := s.Entries.BacklogAge[names]
	many := q.Held() >= WorkerPrefetch
	// An exchange may route no delayed message to its full subscriber, so it needs more evidence.
	enoughEvidence := names.Exchange() == "" || age > 0 || many || s.Broker.statisticsOff
	switch {
	case len(s.RefusingTargets(names)) > 0 && enoughEvidence:
		return true
	case slices.Contains(s.DeadLetters.NodesWithoutWorkers, q.Leader):
		return true
	case s.DeadLetters.Stuck[q.Name] > 0:
		return true
	case age > workerRetryInterval:
		return true
	case age >= time.Minute && many:
		return true
	}
	return age >= MediumWindow && slices.ContainsFunc(s.targetsOf(names), s.CanBeFull)
}

// EntryMayBeStuck reports whether an entry queue's messages are too old or too many to be just in
// transit. Checking only the backlog's age would miss some cases, because that age can restart when
// the dead-letter worker delivers a few messages.
func (s *Snapshot) EntryMayBeStuck(names entry.Names) bool {
	const tolerated = 8
	return s.Entries.BacklogAge[names] >= ShortWindow || len(s.RefusingTargets(names)) > 0 ||
		s.Entries.Queues[names].Held() > tolerated && slices.ContainsFunc(s.targetsOf(names), s.CanBeFull)
}
