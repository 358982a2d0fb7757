package snapshot

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/await"
	"github.com/rabbitladder/ladder/internal/deadline"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// DeadLetters describes expired messages that are still in their quorum queue, because no target
// has confirmed them yet. [Snapshot.StuckDeadLetters] decides which of them are stuck.
type DeadLetters struct {
	// History has the recent counts of each level with dead letters or unacknowledged messages.
	History             map[string]history
	NodesWithoutWorkers []string // nodes whose dead-letter workers have crashed

	// sampleDeadLetters fills the following maps, by queue name, for queues without a history.

	Stuck            map[string]int64 // number of dead letters, if it was the same in all samples
	MaybeStuck       map[string]int64 // number of dead letters, if it never fell but the queue may just be busy
	workerStayedFull map[string]bool  // at least WorkerPrefetch dead letters in the first sample, and no fewer in the last
}

// WorkerPrefetch is RabbitMQ's dead_letter_worker_consumer_prefetch. A dead-letter worker stops
// delivering when it has this many unconfirmed messages.
const WorkerPrefetch = 32

func (s *Snapshot) queuesWithDeadLetters(l *ladder.Ladder) []string {
	names := slices.Concat(broker.LevelsOf(l), s.Holding.Queues)
	for _, e := range s.NonEmptyEntries() {
		names = append(names, e.Queue())
	}
	return slices.DeleteFunc(names, func(name string) bool {
		return optional.OrZero(s.Queue[name].DeadLettering) == 0 || s.IsUnavailable(name)
	})
}

func readLevelHistories(ctx context.Context, client *broker.Client, s *Snapshot) error {
	needsMore := func(past []management.Sample) bool { return newHistory(past).needsOlderSamples() }
	var mu sync.Mutex
	var calls []func() error
	for _, name := range broker.LevelsOf(client.Ladder) {
		if s.Broker.statisticsOff || s.Queue[name].Held() == 0 || s.IsUnavailable(name) {
			continue
		}
		calls = append(calls, func() error {
			q, past, err := fetchHistory(ctx, client, name, needsMore)
			if errors.Is(err, management.ErrNotFound) {
				return nil
			}
			mu.Lock()
			defer mu.Unlock()
			if err == nil {
				s.Queue[name] = q
				s.DeadLetters.History[name] = newHistory(past)
			}
			return err
		})
	}
	return client.Concurrently(calls)
}

// findCrashedWorkers finds the nodes that have dead letters but no dead-letter workers. It ignores
// failed requests, because later checks still find the stuck messages, though not the cause.
func findCrashedWorkers(ctx context.Context, client *broker.Client, s *Snapshot) error {
	s.applyLeaders()
	nodes := map[string]bool{}
	for _, name := range s.queuesWithDeadLetters(client.Ladder) {
		node := s.Queue[name].Leader
		if node == "" || slices.Contains(s.Broker.NodesDown, node) {
			continue
		}
		// Asking a node for its workers is expensive, so skip levels whose dead letters drain.
		if s.DeadLetters.History[name].Last(2*HistoryInterval).peaks == 0 {
			nodes[node] = true
		}
	}
	limited, cancel := context.WithTimeout(ctx, stepTimeout(ctx, client))
	defer cancel()
	for node := range nodes {
		if crashed, _ := client.Management.LacksDeadLetterWorkers(limited, node); crashed {
			s.DeadLetters.NodesWithoutWorkers = append(s.DeadLetters.NodesWithoutWorkers, node)
		}
	}
	return context.Cause(ctx)
}

// needsSamples reports whether to poll q for stuck dead letters. Polling takes seconds, so q is
// polled only if it has no usable history and looks suspicious. A few dead letters in a busy queue
// are not suspicious. targetRefuses is true if the levels deliver to a queue that is full or down.
func (s *Snapshot) needsSamples(q management.Queue, targetRefuses bool) bool {
	names, isEntry := entry.Parse(q.Name)
	switch many := q.Held() >= WorkerPrefetch; {
	case slices.Contains(s.DeadLetters.NodesWithoutWorkers, q.Leader):
		return false
	case isEntry:
		return s.Broker.statisticsOff && many && !s.IsEntryStuck(names)
	case many && targetRefuses:
		return false // the dead letters count as stuck without sampling
	case s.Broker.statisticsOff:
		return many || targetRefuses
	default:
		// In a holding queue, messages wait for their whole delay. Its past lengths count those
		// messages together with dead letters, so only a new measurement shows what is stuck.
		hasDue := q.NextDelayed != nil && *q.NextDelayed <= s.At.UnixMilli()
		busy := optional.OrZero(q.Ready) > 0 || hasDue
		suspicious := many || targetRefuses || !busy
		return slices.Contains(s.Holding.Queues, q.Name) && suspicious
	}
}

const (
	// RabbitMQ refreshes a quorum queue's statistics every 5 s, and caches them for 5 s.
	sampleInterval = 6 * time.Second
	sampleCount    = 3
)

// sampleDeadLetters reads suspicious queues several times, to see whether their dead letters drain.
// The snapshot keeps the last sample.
func sampleDeadLetters(ctx context.Context, client *broker.Client, s *Snapshot) error {
	refusing, _ := s.RefusingQueues(client.Ladder)
	seen := map[string][]deadLetterSample{}
	before := maps.Clone(s.Queue)
	for _, name := range s.queuesWithDeadLetters(client.Ladder) {
		if q := s.Queue[name]; s.needsSamples(q, len(refusing) > 0) {
			seen[name] = []deadLetterSample{sampleOf(q)}
		}
	}
	const (
		samplingTime = (sampleCount - 1) * sampleInterval
		margin       = time.Second / 4
	)
	if len(seen) > 0 && deadline.Remaining(ctx) < samplingTime+margin {
		s.Unchecked = append(s.Unchecked, "whether due messages are stuck: there was no time left to watch them, but `ladder inspect` waits longer")
		return nil
	}
	for i := 1; i < sampleCount && len(seen) > 0; i++ {
		if err := await.Sleep(ctx, sampleInterval); err != nil {
			return err
		}
		if s.Broker.statisticsOff {
			readTotals(ctx, client, s)
		}
		queues := slices.Collect(maps.Keys(seen))
		calls := ReadQueueFuncs(ctx, client, s, new(sync.Mutex), queues)
		if err := client.Concurrently(calls); err != nil {
			return err
		}
		for name, earlier := range seen {
			if now := sampleOf(s.Queue[name]); now.count < min(earlier[i-1].count, WorkerPrefetch) {
				delete(seen, name)
			} else {
				seen[name] = append(earlier, now)
			}
		}
	}
	for name, counts := range seen {
		if work := s.Queue[name].Reductions; work != 0 && work == before[name].Reductions {
			s.Unchecked = append(s.Unchecked, "whether the due messages in "+name+" are stuck: the broker has not renewed its statistics")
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
	return deadLetterSample{
		count:       optional.OrZero(q.DeadLettering),
		bytes:       optional.OrZero(q.DeadLetteringBytes),
		queueLength: optional.OrZero(q.Messages),
		nextDue:     optional.OrZero(q.NextDelayed),
	}
}

// classifySamples records a queue as Stuck or MaybeStuck if its dead letters did not drain. A queue
// whose next due time advances is at most MaybeStuck, because it may be working: its count of dead
// letters can repeat by chance, and messages with long delays keep the queue long.
func (s *Snapshot) classifySamples(queue string, counts []deadLetterSample) {
	first, last := counts[0], counts[len(counts)-1]
	s.DeadLetters.workerStayedFull[queue] = WorkerPrefetch <= first.count && first.count <= last.count
	stuck := true
	busy := true
	growing := first.count >= WorkerPrefetch
	for i, c := range counts[1:] {
		previous := counts[i]
		unchanged := c.count == first.count && c.bytes == first.bytes
		stuck = stuck && unchanged && c.queueLength >= first.queueLength
		busy = busy && c.nextDue > previous.nextDue
		growing = growing && c.count >= previous.count && c.queueLength >= previous.queueLength
	}
	if stuck && !busy {
		s.DeadLetters.Stuck[queue] = first.count
	} else if stuck || growing {
		s.DeadLetters.MaybeStuck[queue] = last.count
	}
}

// A Cause says how certain it is that something blocks dead letters.
type Cause int

// The causes, from the least to the most certain.
const (
	NoCause       Cause = iota
	PossibleCause       // such as a queue that may have been full
	CertainCause        // such as a queue that is full
)

// StuckDeadLetters returns the number of stuck dead letters by queue, judging by samples or
// history. The more certain the cause c is, the less evidence is needed. The second result
// describes the queues for which it is too early to tell.
func (s *Snapshot) StuckDeadLetters(l *ladder.Ladder, c Cause) (stuck map[string]int64, unchecked []string) {
	stuck = map[string]int64{}
	maps.Copy(stuck, s.DeadLetters.Stuck)
	for _, name := range slices.Concat(broker.LevelsOf(l), s.Holding.Queues) {
		q := s.Queue[name]
		h := s.DeadLetters.History[name]
		switch n := optional.OrZero(q.DeadLettering); {
		case n == 0 || s.IsUnavailable(name): // the statistics of an unavailable queue are stale
		case slices.Contains(s.DeadLetters.NodesWithoutWorkers, q.Leader):
			stuck[name] = n
		case len(h) == 0:
			workerFull := n >= WorkerPrefetch
			suspicious := s.DeadLetters.MaybeStuck[name] > 0 || s.DeadLetters.workerStayedFull[name]
			switch {
			case c == CertainCause && workerFull:
				stuck[name] = n
			case c != NoCause && suspicious:
				stuck[name] = n
			case workerFull && stuck[name]+s.DeadLetters.MaybeStuck[name] == 0:
				unchecked = append(unchecked, DescribeUndecided(name, n))
			}
		case h.isStuck(c):
			stuck[name] = n
		case h.mayBeStuck() || n >= WorkerPrefetch:
			unchecked = append(unchecked, DescribeUndecided(name, n))
		}
	}
	return stuck, unchecked
}

// The results of RefusalReason.
const (
	QueueFull = "full"
	QueueDown = "down"
)

// RefusalReason returns QueueFull or QueueDown, or "" if the queue seems to accept messages.
func (s *Snapshot) RefusalReason(q management.Queue) string {
	if s.IsDown(q) || s.IsLeaderless(q) || LacksMajority(q) {
		return QueueDown
	}
	reached := func(key string, n *int64) bool {
		if n == nil {
			return false
		}
		limit, ok := Integer(s.Setting(q, key))
		return ok && *n >= limit
	}
	if !s.RejectsOnOverflow(q) {
		return ""
	}
	if reached("max-length", q.Ready) || reached("max-length-bytes", q.ReadyBytes) {
		return QueueFull
	}
	return ""
}

// DescribeUndecided returns a line for Snapshot.Unchecked about n messages that may be stuck.
func DescribeUndecided(queue string, n int64) string {
	return fmt.Sprintf("whether the due messages in %s (%d) are stuck: the broker may only be busy, so look again in a minute", queue, n)
}

// RefusingQueues returns the queues that can block the levels because they are full or down, as
// texts such as "orders (full)". The second result has the names of users' queues that are full.
func (s *Snapshot) RefusingQueues(l *ladder.Ladder) (all, full []string) {
	for _, name := range DirectQueues(l, s) {
		why := s.RefusalReason(s.Queue[name])
		if why != "" {
			all = append(all, name+" ("+why+")")
		}
		if why == QueueFull {
			full = append(full, name)
		}
	}
	own := append(slices.Collect(maps.Values(s.Entries.Queues)), s.Queue[entry.SharedQueue(l.String())])
	for _, name := range broker.QueueNames(broker.TopologyWithParking(l)) {
		own = append(own, s.Queue[name])
	}
	for _, q := range own {
		if why := s.RefusalReason(q); why != "" {
			all = append(all, q.Name+" ("+why+")")
		}
	}
	return all, full
}
