package snapshot

import (
	"fmt"
	"maps"
	"slices"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// A Cause says how much is known about a reason for dead letters to be stuck.
type Cause int

// The causes, from the least certain.
const (
	NoCause       Cause = iota
	PossibleCause       // such as a queue that may have been full
	CertainCause        // such as a queue that is full
)

// StuckDeadLetters returns the number of stuck dead letters by queue. It decides from the queue's
// samples or history, and needs less evidence the more certain c is. unchecked describes the queues
// for which it is too early to tell.
func (s *Snapshot) JudgeDeadLetters(l *ladder.Ladder, c Cause) (stuck map[string]int64, unchecked []string) {
	stuck = map[string]int64{}
	maps.Copy(stuck, s.DeadLetters.Stuck)
	for _, name := range slices.Concat(broker.LevelsOf(l), s.Holding.Queues) {
		q, h := s.Queue[name], s.DeadLetters.History[name]
		switch n := OrZero(q.DeadLettering); {
		case n == 0 || s.IsStopped(name): // the statistics of an unavailable queue are stale
		case slices.Contains(s.DeadLetters.Crashed, q.Leader):
			stuck[name] = n
		case len(h) == 0:
			if c == CertainCause && n >= Blocking || c != NoCause && (s.DeadLetters.MaybeStuck[name] > 0 || s.DeadLetters.workerStayedFull[name]) {
				stuck[name] = n
			}
		case h.isStuck(c):
			stuck[name] = n
		case h.mayBeStuck() || c != NoCause && n >= Blocking:
			unchecked = append(unchecked, ReadAgain(name, n))
		}
	}
	return stuck, unchecked
}

// The results of RefusalReason.
const (
	QueueFull = "full"
	QueueDown = "down"
)

// RefusalReason returns the visible reason why a queue takes no messages, or "".
func (s *Snapshot) WhyRefusing(q management.Queue) string {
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
	if s.Rejects(q) && (reached("max-length", q.Ready) || reached("max-length-bytes", q.ReadyBytes)) {
		return QueueFull
	}
	return ""
}

// DescribeUndecided returns a line for Snapshot.Unchecked about n messages that may be stuck.
func ReadAgain(queue string, n int64) string {
	return fmt.Sprintf("whether the due messages in %s (%d) are stuck: the broker may only be busy, so look again in a minute", queue, n)
}

// RefusingQueues returns the queues that can block the levels because they are full or down. all
// has texts such as "orders (full)", and full has the names of the users' queues that are full.
func (s *Snapshot) Suspects(l *ladder.Ladder) (all, full []string) {
	for _, name := range ExposedQueues(l, s) {
		why := s.WhyRefusing(s.Queue[name])
		if why != "" {
			all = append(all, name+" ("+why+")")
		}
		if why == QueueFull {
			full = append(full, name)
		}
	}
	own := slices.Collect(maps.Values(s.Entries.Queues))
	for _, name := range broker.QueueNames(broker.WithParking(l)) {
		own = append(own, s.Queue[name])
	}
	for _, q := range own {
		if why := s.WhyRefusing(q); why != "" {
			all = append(all, q.Name+" ("+why+")")
		}
	}
	return all, full
}
