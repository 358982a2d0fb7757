package snapshot

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// DeadLetters describes expired messages that are still in their quorum queue, because no target
// has confirmed them yet. [Snapshot.StuckDeadLetters] decides which of them are stuck.
type DeadLetters struct {
	// History has the recent counts of each level with dead letters or unacknowledged messages.
	History map[string]history
	Crashed []string // nodes whose dead-letter workers have crashed

	// sampleDeadLetters fills the following maps, by queue name, for queues without a history.

	Stuck            map[string]int64 // number of dead letters, if it was the same in all samples
	MaybeStuck       map[string]int64 // number of dead letters, if it never fell but the queue may just be busy
	workerStayedFull map[string]bool  // at least WorkerPrefetch dead letters in the first sample, and no fewer in the last
}

// WorkerPrefetch is how many unconfirmed messages stop a dead-letter worker: RabbitMQ's
// dead_letter_worker_consumer_prefetch.
const Blocking = 32

// queuesWithDeadLetters returns the available level, holding and entry queues with dead letters.
func (s *Snapshot) queuesWithDeadLetters(l *ladder.Ladder) []string {
	names := slices.Concat(broker.LevelsOf(l), s.Holding.Queues)
	for _, e := range s.Occupied() {
		names = append(names, e.Queue())
	}
	return slices.DeleteFunc(names, func(name string) bool { return OrZero(s.Queue[name].DeadLettering) == 0 || s.IsStopped(name) })
}

// readLevelHistories fills s.DeadLetters.History.
func readLevelHistories(ctx context.Context, client *broker.Client, s *Snapshot) error {
	var mu sync.Mutex
	var calls []func() error
	for _, name := range broker.LevelsOf(client.Ladder) {
		if s.Broker.statisticsOff || s.Queue[name].Held() == 0 || s.IsStopped(name) {
			continue
		}
		calls = append(calls, func() error {
			q, past, err := fetchHistory(ctx, client, name, func(past []management.Sample) bool { return newHistory(past).needsOlderSamples() })
			if errors.Is(err, management.ErrNotFound) {
				return nil
			}
			mu.Lock()
			defer mu.Unlock()
			if err == nil {
				s.Queue[name], s.DeadLetters.History[name] = q, newHistory(past)
			}
			return err
		})
	}
	return broker.Concurrently(calls)
}

// findCrashedWorkers finds the nodes that have dead letters but no dead-letter workers. It ignores
// a failed request: the stuck messages are then detected later, and reported without their cause.
func findCrashedWorkers(ctx context.Context, client *broker.Client, s *Snapshot) error {
	s.applyLeaders()
	nodes := map[string]bool{}
	for _, name := range s.queuesWithDeadLetters(client.Ladder) {
		// Asking a node for its workers is expensive, so skip levels whose dead letters are
		// draining.
		if node := s.Queue[name].Leader; node != "" && !slices.Contains(s.Broker.Down, node) && s.DeadLetters.History[name].Last(2*HistoryStep).peaks == 0 {
			nodes[node] = true
		}
	}
	limited, cancel := context.WithTimeout(ctx, client.Session.DialTimeout/2)
	defer cancel()
	for node := range nodes {
		if crashed, _ := client.Management.LacksDeadLetterWorkers(limited, node); crashed {
			s.DeadLetters.Crashed = append(s.DeadLetters.Crashed, node)
		}
	}
	return context.Cause(ctx)
}

// needsSamples reports whether q has no usable history and looks suspicious enough to spend seconds
// on sampling it. A few dead letters are normal in a busy queue. targetRefuses is true if a queue
// that the levels deliver to is full or down.
func (s *Snapshot) needsSamples(q management.Queue, targetRefuses bool) bool {
	names, isEntry := entry.Parse(q.Name)
	switch many := q.Held() >= Blocking; {
	case slices.Contains(s.DeadLetters.Crashed, q.Leader):
		return false
	case isEntry:
		return s.Broker.statisticsOff && many && !s.IsStuck(names)
	case many && targetRefuses:
		return false // the dead letters count as stuck without sampling
	case s.Broker.statisticsOff:
		return many || targetRefuses
	default:
		// The history of a holding queue does not tell dead letters from delayed messages.
		busy := OrZero(q.Ready) > 0 || q.NextDelayed != nil && *q.NextDelayed <= s.At.UnixMilli()
		return slices.Contains(s.Holding.Queues, q.Name) && (many || targetRefuses || !busy)
	}
}

const (
	// RabbitMQ refreshes the statistics of quorum queues every five seconds, and caches them for
	// five.
	sampleInterval = 6 * time.Second
	sampleCount    = 3
)

// sampleDeadLetters reads suspicious queues several times, to see whether their dead letters drain.
// The snapshot keeps the last sample.
func sampleDeadLetters(ctx context.Context, client *broker.Client, s *Snapshot) error {
	refusing, _ := s.Suspects(client.Ladder)
	seen, before := map[string][]deadLetterSample{}, maps.Clone(s.Queue)
	for _, name := range s.queuesWithDeadLetters(client.Ladder) {
		if q := s.Queue[name]; s.needsSamples(q, len(refusing) > 0) {
			seen[name] = []deadLetterSample{sampleOf(q)}
		}
	}
	for i := 1; i < sampleCount && len(seen) > 0; i++ {
		if err := await.Sleep(ctx, sampleInterval); err != nil {
			return err
		}
		if s.Broker.statisticsOff {
			readTotals(ctx, client, s)
		}
		if err := broker.Concurrently(ReadQueueFuncs(ctx, client, s, new(sync.Mutex), slices.Collect(maps.Keys(seen)))); err != nil {
			return err
		}
		for name, earlier := range seen {
			if now := sampleOf(s.Queue[name]); now.count < min(earlier[i-1].count, Blocking) {
				delete(seen, name)
			} else {
				seen[name] = append(earlier, now)
			}
		}
	}
	for name, counts := range seen {
		if work := s.Queue[name].Reductions; work != 0 && work == before[name].Reductions {
			s.Unseen = append(s.Unseen, "whether the due messages in "+name+" are stuck: the broker has not renewed its statistics")
			continue
		}
		s.classifySamples(name, counts)
	}
	return nil
}

// A deadLetterSample has the number and size of a queue's dead letters, the queue's length, and the
// due time of its next delayed message.
type deadLetterSample struct{ count, bytes, queueLength, nextDue int64 }

func sampleOf(q management.Queue) deadLetterSample {
	return deadLetterSample{OrZero(q.DeadLettering), OrZero(q.DeadLetteringBytes), OrZero(q.Messages), OrZero(q.NextDelayed)}
}

// classifySamples records a queue as Stuck or MaybeStuck if its dead letters did not drain. A
// holding queue whose next due time advances is at most MaybeStuck: it can show the same count by
// chance, and messages with long delays keep it from becoming shorter.
func (s *Snapshot) classifySamples(queue string, counts []deadLetterSample) {
	first, last, busy := counts[0], counts[len(counts)-1], true
	s.DeadLetters.workerStayedFull[queue] = Blocking <= first.count && first.count <= last.count
	stuck, growing := true, first.count >= Blocking
	for i, c := range counts[1:] {
		stuck = stuck && c.count == first.count && c.bytes == first.bytes && c.queueLength >= first.queueLength
		busy = busy && c.nextDue > counts[i].nextDue
		growing = growing && c.count >= counts[i].count && c.queueLength >= counts[i].queueLength
	}
	if stuck && !busy {
		s.DeadLetters.Stuck[queue] = first.count
	} else if stuck || growing {
		s.DeadLetters.MaybeStuck[queue] = last.count
	}
}
