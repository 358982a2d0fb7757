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

// DeadLetters is the evidence about due messages that do not leave their queue.
// [Snapshot.JudgeDeadLetters] weighs it.
type DeadLetters struct {
	// History has the past of the levels with dead letters or unacknowledged messages.
	History map[string]history
	Crashed []string // nodes whose dead-letter workers have ended

	// Queues without a history are sampled instead. The results are by queue.

	Stuck      map[string]int64 // dead letters that stayed the same
	MaybeStuck map[string]int64 // dead letters whose number did not fall while more became due
	stayed     map[string]bool  // the queue had at least Blocking dead letters, and no fewer in the last sample
}

// Blocking is how many unconfirmed messages stop a dead-letter worker: RabbitMQ's
// dead_letter_worker_consumer_prefetch.
const Blocking = 32

// withDeadLetters returns the levels, holding queues and entries that run and have dead letters.
func (s *Snapshot) withDeadLetters(l *ladder.Ladder) []string {
	names := slices.Concat(broker.LevelsOf(l), s.Holding.Queues)
	for _, e := range s.Occupied() {
		names = append(names, e.Queue())
	}
	return slices.DeleteFunc(names, func(name string) bool { return OrZero(s.Queue[name].DeadLettering) == 0 || s.IsStopped(name) })
}

// lookAtDeadLetters reads the history of the levels that have other than ready messages.
func lookAtDeadLetters(ctx context.Context, at *broker.Client, s *Snapshot) error {
	var mu sync.Mutex
	var calls []func() error
	for _, name := range broker.LevelsOf(at.Ladder) {
		if s.Broker.statisticsOff || s.Queue[name].Held() == 0 || s.IsStopped(name) {
			continue
		}
		calls = append(calls, func() error {
			q, past, err := pastOf(ctx, at, name, func(past []management.Sample) bool { return newHistory(past).isOpen() })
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

// lookForCrashes finds the nodes that have dead letters, but no workers for them. Without an
// answer, the dead letters are reported later and without their cause.
func lookForCrashes(ctx context.Context, at *broker.Client, s *Snapshot) error {
	s.applyLeaders()
	nodes := map[string]bool{}
	for _, name := range s.withDeadLetters(at.Ladder) {
		// The question is expensive, so skip levels whose messages visibly leave.
		if node := s.Queue[name].Leader; node != "" && !slices.Contains(s.Broker.Down, node) && s.DeadLetters.History[name].Last(2*HistoryStep).peaks == 0 {
			nodes[node] = true
		}
	}
	limited, cancel := context.WithTimeout(ctx, at.Session.DialTimeout/2)
	defer cancel()
	for node := range nodes {
		if crashed, _ := at.Management.LacksDeadLetterWorkers(limited, node); crashed {
			s.DeadLetters.Crashed = append(s.DeadLetters.Crashed, node)
		}
	}
	return context.Cause(ctx)
}

// needsSamples tells whether a queue's dead letters have no history, and are worth waiting for. A
// busy queue always has a few.
func (s *Snapshot) needsSamples(q management.Queue, suspected bool) bool {
	names, isEntry := entry.Parse(q.Name)
	switch many := q.Held() >= Blocking; {
	case slices.Contains(s.DeadLetters.Crashed, q.Leader):
		return false
	case isEntry:
		return s.Broker.statisticsOff && many && !s.IsStuck(names)
	case many && suspected:
		return false // that is evidence enough
	case s.Broker.statisticsOff:
		return many || suspected
	default:
		// The history of a holding queue does not tell dead letters from delayed messages.
		busy := OrZero(q.Ready) > 0 || q.NextDelayed != nil && *q.NextDelayed <= s.At.UnixMilli()
		return slices.Contains(s.Holding.Queues, q.Name) && (many || suspected || !busy)
	}
}

const (
	// RabbitMQ refreshes the statistics of quorum queues every five seconds, and caches them for
	// five.
	sampleInterval = 6 * time.Second
	samples        = 3
)

// sampleDeadLetters watches the queues that need it. The snapshot keeps the last sample.
func sampleDeadLetters(ctx context.Context, at *broker.Client, s *Snapshot) error {
	suspects, _ := s.Suspects(at.Ladder)
	seen, before := map[string][]backlog{}, maps.Clone(s.Queue)
	for _, name := range s.withDeadLetters(at.Ladder) {
		if q := s.Queue[name]; s.needsSamples(q, len(suspects) > 0) {
			seen[name] = []backlog{backlogOf(q)}
		}
	}
	for i := 1; i < samples && len(seen) > 0; i++ {
		if err := await.Sleep(ctx, sampleInterval); err != nil {
			return err
		}
		if s.Broker.statisticsOff {
			lookAtTotals(ctx, at, s)
		}
		if err := broker.Concurrently(QueueCalls(ctx, at, s, new(sync.Mutex), slices.Collect(maps.Keys(seen)))); err != nil {
			return err
		}
		for name, earlier := range seen {
			if now := backlogOf(s.Queue[name]); now.held < min(earlier[i-1].held, Blocking) {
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
		s.judgeBacklog(name, counts)
	}
	return nil
}

// A backlog is a sample of a queue: the number and size of its dead letters, its length, and when
// its next delayed message is due.
type backlog struct{ held, bytes, all, next int64 }

func backlogOf(q management.Queue) backlog {
	return backlog{OrZero(q.DeadLettering), OrZero(q.DeadLetteringBytes), OrZero(q.Messages), OrZero(q.NextDelayed)}
}

// judgeBacklog notes dead letters that are stuck, or may be. A busy holding queue can show the same
// number by chance, and long delays keep it from becoming shorter.
func (s *Snapshot) judgeBacklog(queue string, counts []backlog) {
	first, last, busy := counts[0], counts[len(counts)-1], true
	s.DeadLetters.stayed[queue] = Blocking <= first.held && first.held <= last.held
	stuck, piling := true, first.held >= Blocking
	for i, c := range counts[1:] {
		stuck = stuck && c.held == first.held && c.bytes == first.bytes && c.all >= first.all
		busy = busy && c.next > counts[i].next
		piling = piling && c.held >= counts[i].held && c.all >= counts[i].all
	}
	if stuck && !busy {
		s.DeadLetters.Stuck[queue] = first.held
	} else if stuck || piling {
		s.DeadLetters.MaybeStuck[queue] = last.held
	}
}
