package ops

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
	"github.com/rabbitladder/ladder/ops/internal/site"
)

// occupied returns the entries that have messages, the fullest first.
func (s *snapshot) occupied() []entry.Names {
	held := func(names entry.Names) int64 { return s.entries[names].Held() }
	all := slices.DeleteFunc(slices.Collect(maps.Keys(s.entries)), func(names entry.Names) bool { return held(names) == 0 })
	slices.SortFunc(all, func(a, b entry.Names) int {
		return cmp.Or(cmp.Compare(held(b), held(a)), cmp.Compare(a.Queue(), b.Queue()))
	})
	return all
}

// lookAtBacklogs finds out for how long entries have had their messages. It reads the broker's
// history, so it need not wait for samples.
func (o *Operator) lookAtBacklogs(ctx context.Context, s *snapshot, entries []entry.Names) error {
	var mu sync.Mutex
	var calls []func() error
	for _, names := range entries {
		calls = append(calls, func() error {
			age, err := o.backlogAge(ctx, names.Queue())
			if errors.Is(err, management.ErrNotFound) {
				return nil
			}
			mu.Lock()
			defer mu.Unlock()
			s.backlogAge[names] = age
			return err
		})
	}
	return site.Concurrently(calls)
}

// backlogAge returns a lower bound of the age of an entry's backlog, up to an hour.
func (o *Operator) backlogAge(ctx context.Context, queue string) (time.Duration, error) {
	_, lengths, err := o.pastOf(ctx, queue, func(past []management.Sample) bool {
		return standstill(past).Milliseconds() == past[0].At-past[len(past)-1].At
	})
	return max(0, standstill(lengths)-2*historyStep), err // both ends are rounded
}

// standstill returns for how long an entry was neither empty nor became shorter. It ignores the
// rare falls of a full worker, whose retries pass on only as many messages as the queue takes.
func standstill(lengths []management.Sample) (age time.Duration) {
	var nextFall time.Duration
	for i, l := range lengths {
		ago := time.Duration(lengths[0].At-l.At) * time.Millisecond
		fell := i > 0 && l.Messages > lengths[i-1].Messages
		if l.Messages == 0 || fell && (l.Messages < blocking || ago < nextFall) {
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

// isStuck tells whether the messages of an occupied entry do not leave. A busy entry always has a
// few, so without a visible cause only time tells.
func (s *snapshot) isStuck(names entry.Names) bool {
	age, q, target := s.backlogAge[names], s.entries[names], s.queue[s.behind(names)]
	return s.whyRefusing(target) != "" || slices.Contains(s.crashed, q.Leader) || s.stuck[q.Name] > 0 ||
		age > workerRetry || age >= time.Minute && q.Held() >= blocking || age >= mediumStay && s.canBeFull(target)
}

// mayBeStuck tells whether an entry's messages are too old or too many to be merely passing. A retry
// that passes on only a part starts the age anew.
func (s *snapshot) mayBeStuck(names entry.Names) bool {
	const passing = 8
	return s.backlogAge[names] >= shortStay || s.entries[names].Held() > passing && s.canBeFull(s.queue[s.behind(names)])
}
