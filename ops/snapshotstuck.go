package ops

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
	"github.com/rabbitladder/ladder/ops/internal/site"
)

func levelsOf(l *ladder.Ladder) []string {
	names := make([]string, l.Config().Levels)
	for k := range names {
		names[k] = l.Level(k)
	}
	return names
}

// withDeadLetters returns the levels, holding queues and entries that run and have dead letters.
func (s *snapshot) withDeadLetters(l *ladder.Ladder) []string {
	names := slices.Concat(levelsOf(l), s.holding)
	for _, e := range s.occupied() {
		names = append(names, e.Queue())
	}
	return slices.DeleteFunc(names, func(name string) bool { return orZero(s.queue[name].DeadLettering) == 0 || s.isStopped(name) })
}

// lookAtDeadLetters reads the history of the levels that have other than ready messages.
func (o *Operator) lookAtDeadLetters(ctx context.Context, s *snapshot) error {
	var mu sync.Mutex
	var calls []func() error
	for _, name := range levelsOf(o.site.Ladder) {
		if s.statisticsOff || s.queue[name].Held() == 0 || s.isStopped(name) {
			continue
		}
		calls = append(calls, func() error {
			q, past, err := o.pastOf(ctx, name, func(past []management.Sample) bool { return newHistory(past).isOpen() })
			if errors.Is(err, management.ErrNotFound) {
				return nil
			}
			mu.Lock()
			defer mu.Unlock()
			if err == nil {
				s.queue[name], s.history[name] = q, newHistory(past)
			}
			return err
		})
	}
	return site.Concurrently(calls)
}

// lookForCrashes finds the nodes that have dead letters, but no workers for them. Without an answer,
// the dead letters are reported later and without their cause.
func (o *Operator) lookForCrashes(ctx context.Context, s *snapshot) error {
	s.applyLeaders()
	nodes := map[string]bool{}
	for _, name := range s.withDeadLetters(o.site.Ladder) {
		// The question is expensive, so skip levels whose messages visibly leave.
		if node := s.queue[name].Leader; node != "" && !slices.Contains(s.down, node) && s.history[name].last(2*historyStep).peaks == 0 {
			nodes[node] = true
		}
	}
	limited, cancel := context.WithTimeout(ctx, o.site.Session.DialTimeout/2)
	defer cancel()
	for node := range nodes {
		if crashed, _ := o.site.Management.LacksDeadLetterWorkers(limited, node); crashed {
			s.crashed = append(s.crashed, node)
		}
	}
	return context.Cause(ctx)
}

// judgeDeadLetters notes the stuck dead letters of levels and holding queues.
func (s *snapshot) judgeDeadLetters(l *ladder.Ladder, c cause) {
	for _, name := range slices.Concat(levelsOf(l), s.holding) {
		q, h := s.queue[name], s.history[name]
		switch n := orZero(q.DeadLettering); {
		case n == 0 || s.isStopped(name): // the numbers of a stopped queue are old
		case slices.Contains(s.crashed, q.Leader):
			s.stuck[name] = n
		case len(h) == 0:
			if c == certainCause && n >= blocking || c != noCause && (s.maybeStuck[name] > 0 || s.stayed[name]) {
				s.stuck[name] = n
			}
		case h.isStuck(c):
			s.stuck[name] = n
		case h.isDoubtful() || c != noCause && n >= blocking:
			s.unseen = append(s.unseen, lookAgain(name, n))
		}
	}
}

// needsSamples tells whether a queue's dead letters have no history, and are worth waiting for. A
// busy queue always has a few.
func (s *snapshot) needsSamples(q management.Queue, suspected bool) bool {
	names, isEntry := entry.Parse(q.Name)
	switch many := q.Held() >= blocking; {
	case slices.Contains(s.crashed, q.Leader):
		return false
	case isEntry:
		return s.statisticsOff && many && !s.isStuck(names)
	case many && suspected:
		return false // that is evidence enough
	case s.statisticsOff:
		return many || suspected
	default:
		// The history of a holding queue does not tell dead letters from delayed messages.
		busy := orZero(q.Ready) > 0 || q.NextDelayed != nil && *q.NextDelayed <= s.at.UnixMilli()
		return slices.Contains(s.holding, q.Name) && (many || suspected || !busy)
	}
}

// sampleDeadLetters watches the queues that need it. The snapshot keeps the last sample.
func (o *Operator) sampleDeadLetters(ctx context.Context, s *snapshot) error {
	suspects, _ := s.suspects(o.site.Ladder)
	seen, before := map[string][]backlog{}, maps.Clone(s.queue)
	for _, name := range s.withDeadLetters(o.site.Ladder) {
		if q := s.queue[name]; s.needsSamples(q, len(suspects) > 0) {
			seen[name] = []backlog{backlogOf(q)}
		}
	}
	for i := 1; i < samples && len(seen) > 0; i++ {
		if err := await.Sleep(ctx, samplePause); err != nil {
			return err
		}
		if s.statisticsOff {
			o.lookAtTotals(ctx, s)
		}
		if err := site.Concurrently(o.queueCalls(ctx, s, new(sync.Mutex), slices.Collect(maps.Keys(seen)))); err != nil {
			return err
		}
		for name, earlier := range seen {
			if now := backlogOf(s.queue[name]); now.held < min(earlier[i-1].held, blocking) {
				delete(seen, name)
			} else {
				seen[name] = append(earlier, now)
			}
		}
	}
	for name, counts := range seen {
		if work := s.queue[name].Reductions; work != 0 && work == before[name].Reductions {
			s.unseen = append(s.unseen, "whether the due messages in "+name+" are stuck: the broker has not renewed its statistics")
			continue
		}
		s.judgeBacklog(name, counts)
	}
	return nil
}

func backlogOf(q management.Queue) backlog {
	return backlog{orZero(q.DeadLettering), orZero(q.DeadLetteringBytes), orZero(q.Messages), orZero(q.NextDelayed)}
}

// A backlog is a sample of a queue: the number and size of its dead letters, its length, and when
// its next delayed message is due.
type backlog struct{ held, bytes, all, next int64 }

// judgeBacklog notes dead letters that are stuck, or may be. A busy holding queue can show the same
// number by chance, and long delays keep it from becoming shorter.
func (s *snapshot) judgeBacklog(queue string, counts []backlog) {
	first, last, busy := counts[0], counts[len(counts)-1], true
	s.stayed[queue] = blocking <= first.held && first.held <= last.held
	stuck, piling := true, first.held >= blocking
	for i, c := range counts[1:] {
		stuck = stuck && c.held == first.held && c.bytes == first.bytes && c.all >= first.all
		busy = busy && c.next > counts[i].next
		piling = piling && c.held >= counts[i].held && c.all >= counts[i].all
	}
	if stuck && !busy {
		s.stuck[queue] = first.held
	} else if stuck || piling {
		s.maybeStuck[queue] = last.held
	}
}

const (
	// RabbitMQ refreshes the statistics of quorum queues every five seconds, and caches them for
	// five.
	samplePause = 6 * time.Second
	samples     = 3
)
