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

// Occupied returns the entries that have messages, the fullest first.
func (s *Snapshot) Occupied() []entry.Names {
	held := func(names entry.Names) int64 { return s.Entries.Queues[names].Held() }
	all := slices.DeleteFunc(slices.Collect(maps.Keys(s.Entries.Queues)), func(names entry.Names) bool { return held(names) == 0 })
	slices.SortFunc(all, func(a, b entry.Names) int {
		return cmp.Or(cmp.Compare(held(b), held(a)), cmp.Compare(a.Queue(), b.Queue()))
	})
	return all
}

// readBacklogAges finds out for how long entries have had their messages. It reads the broker's
// history, so it need not wait for samples.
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
	return max(0, stallDuration(lengths)-2*HistoryStep), err // both ends are rounded
}

// stallDuration returns for how long an entry was neither empty nor became shorter. It ignores the
// rare falls of a full worker, whose retries pass on only as many messages as the queue takes.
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

// IsStuck tells whether the messages of an occupied entry do not leave. A busy entry always has a
// few, so without a visible cause only time tells.
func (s *Snapshot) IsStuck(names entry.Names) bool {
	age, q, target := s.Entries.BacklogAge[names], s.Entries.Queues[names], s.Queue[s.Behind(names)]
	return s.WhyRefusing(target) != "" || slices.Contains(s.DeadLetters.Crashed, q.Leader) || s.DeadLetters.Stuck[q.Name] > 0 ||
		age > workerRetryInterval || age >= time.Minute && q.Held() >= Blocking || age >= MediumStay && s.CanBeFull(target)
}

// MayBeStuck tells whether an entry's messages are too old or too many to be merely passing. A
// retry that passes on only a part starts the age anew.
func (s *Snapshot) MayBeStuck(names entry.Names) bool {
	const tolerated = 8
	return s.Entries.BacklogAge[names] >= ShortStay || s.Entries.Queues[names].Held() > tolerated && s.CanBeFull(s.Queue[s.Behind(names)])
}
