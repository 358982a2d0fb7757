package snapshot

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// NonEmptyEntries returns the entries that have messages, the fullest first.
func (s *Snapshot) Occupied() []entry.Names {
	held := func(names entry.Names) int64 { return s.Entries.Queues[names].Held() }
	all := slices.DeleteFunc(slices.Collect(maps.Keys(s.Entries.Queues)), func(names entry.Names) bool { return held(names) == 0 })
	slices.SortFunc(all, func(a, b entry.Names) int {
		return cmp.Or(cmp.Compare(held(b), held(a)), cmp.Compare(a.Queue(), b.Queue()))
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
	return broker.Concurrently(calls)
}

// backlogAge returns a lower bound of the age of an entry's backlog, up to an hour.
func backlogAge(ctx context.Context, client *broker.Client, queue string) (time.Duration, error) {
	_, lengths, err := fetchHistory(ctx, client, queue, func(past []management.Sample) bool {
		return stallDuration(past).Milliseconds() == past[0].At-past[len(past)-1].At
	})
	return max(0, stallDuration(lengths)-2*HistoryStep), err // the first and last sample times are rounded
}

// stallDuration returns how long an entry has been non-empty without becoming shorter. It ignores
// about one decrease per workerRetryInterval: a blocked dead-letter worker retries that often, and
// then delivers only as many messages as fit into the target.
func stallDuration(lengths []management.Sample) (age time.Duration) {
	var nextFall time.Duration
	for i, l := range lengths {
		ago := time.Duration(lengths[0].At-l.At) * time.Millisecond
		fell := i > 0 && l.Messages > lengths[i-1].Messages
		if l.Messages == 0 || fell && (l.Messages < Blocking || ago < nextFall) {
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

// IsEntryStuck reports whether the messages of a non-empty entry are stuck. A busy entry always has
// a few messages, so the age of the backlog decides unless a cause is visible.
func (s *Snapshot) IsStuck(names entry.Names) bool {
	age, q, target := s.Entries.BacklogAge[names], s.Entries.Queues[names], s.Queue[s.Behind(names)]
	return s.WhyRefusing(target) != "" || slices.Contains(s.DeadLetters.Crashed, q.Leader) || s.DeadLetters.Stuck[q.Name] > 0 ||
		age > workerRetryInterval || age >= time.Minute && q.Held() >= Blocking || age >= MediumStay && s.CanBeFull(target)
}

// EntryMayBeStuck reports whether an entry's messages are too old or too many to be just in
// transit. The number matters because a partly successful retry of the worker resets the age.
func (s *Snapshot) MayBeStuck(names entry.Names) bool {
	const tolerated = 8
	return s.Entries.BacklogAge[names] >= ShortStay || s.Entries.Queues[names].Held() > tolerated && s.CanBeFull(s.Queue[s.Behind(names)])
}
