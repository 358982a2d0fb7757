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

// lookAtBacklogs finds out for how long entries have had their messages. It reads the broker's
// history, so it need not wait for samples.
func lookAtBacklogs(ctx context.Context, at *broker.Client, s *Snapshot, entries []entry.Names) error {
	var mu sync.Mutex
	var calls []func() error
	for _, names := range entries {
		calls = append(calls, func() error {
			age, err := backlogAge(ctx, at, names.Queue())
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
func backlogAge(ctx context.Context, at *broker.Client, queue string) (time.Duration, error) {
	_, lengths, err := pastOf(ctx, at, queue, func(past []management.Sample) bool {
		return standstill(past).Milliseconds() == past[0].At-past[len(past)-1].At
	})
	return max(0, standstill(lengths)-2*HistoryStep), err // both ends are rounded
}

// standstill returns for how long an entry was neither empty nor became shorter. It ignores the
// rare falls of a full worker, whose retries pass on only as many messages as the queue takes.
func standstill(lengths []management.Sample) (age time.Duration) {
	var nextFall time.Duration
	for i, l := range lengths {
		ago := time.Duration(lengths[0].At-l.At) * time.Millisecond
		fell := i > 0 && l.Messages > lengths[i-1].Messages
		if l.Messages == 0 || fell && (l.Messages < Blocking || ago < nextFall) {
			break
		}
		if fell {
			nextFall = ago + workerRetry - time.Minute
		}
		age = ago
	}
	return age
}

// workerRetry is the default of RabbitMQ's dead_letter_worker_publisher_confirm_timeout.
const workerRetry = 3 * time.Minute

// IsStuck tells whether the messages of an occupied entry do not leave. A busy entry always has a
// few, so without a visible cause only time tells.
func (s *Snapshot) IsStuck(names entry.Names) bool {
	age, q, target := s.Entries.BacklogAge[names], s.Entries.Queues[names], s.Queue[s.Behind(names)]
	return s.WhyRefusing(target) != "" || slices.Contains(s.DeadLetters.Crashed, q.Leader) || s.DeadLetters.Stuck[q.Name] > 0 ||
		age > workerRetry || age >= time.Minute && q.Held() >= Blocking || age >= MediumStay && s.CanBeFull(target)
}

// MayBeStuck tells whether an entry's messages are too old or too many to be merely passing. A
// retry that passes on only a part starts the age anew.
func (s *Snapshot) MayBeStuck(names entry.Names) bool {
	const passing = 8
	return s.Entries.BacklogAge[names] >= ShortStay || s.Entries.Queues[names].Held() > passing && s.CanBeFull(s.Queue[s.Behind(names)])
}
