package ops

import (
	"context"
	"slices"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

// An inventory lists the queues that a search must read, and those that it can't find. Without the
// management API, it has only the Report.
type inventory struct {
	// Report is that of [Operator.Glance].
	Report *Report
	// Stopped is the queue of stopped messages, or nil if it does not exist.
	Stopped *FailedQueue
	// MissingFailedQueues are the names in Config.FailedQueues that do not exist.
	MissingFailedQueues []string
	// UnknownFailedQueue has the consumers' queues whose failed queue may not be in the Report.
	UnknownFailedQueue []string
	// OtherLadders are the names of the other ladders in the virtual host.
	OtherLadders []string
}

func (o *Operator) takeInventory(ctx context.Context) (inventory, error) {
	s, v, err := o.glance(ctx)
	if err != nil {
		return inventory{}, err
	}
	found := inventory{Report: o.buildReport(s, v)}
	if found.Report.FailedQueues == nil {
		return found, nil
	}
	l := o.client.Ladder
	if q, exists := s.Queue[l.StoppedQueue()]; exists {
		found.Stopped = &FailedQueue{
			Queue:          q.Name,
			Ready:          s.Depths.Ready[q.Name],
			Unacknowledged: s.BeingRead(q.Name),
			Limited:        s.UnsafeToRead(q),
		}
	}
	var named []string
	for _, name := range slices.Compact(slices.Sorted(slices.Values(o.client.FailedQueues))) {
		if slices.ContainsFunc(found.Report.FailedQueues, func(q FailedQueue) bool { return q.Queue == name }) {
			named = append(named, name)
		} else {
			found.MissingFailedQueues = append(found.MissingFailedQueues, name)
		}
	}
	found.UnknownFailedQueue = queuesWithUnknownFailedQueue(l, s, named)
	found.OtherLadders = s.OtherLadders(l)
	return found, nil
}

// queuesWithUnknownFailedQueue returns the queues that receive retries, and so have a Consumer, but
// have no failed queue with the default name. The broker does not show which of the named failed
// queues belongs to which of them. So the result has all these queues, unless the user has named
// enough failed queues to give each its own.
func queuesWithUnknownFailedQueue(l *ladder.Ladder, s *snapshot.Snapshot, named []string) (queues []string) {
	missing := s.MissingFailedQueues(l)
	unassigned := len(named)
	for _, q := range s.Consumers.Queues {
		defaultName := ladder.FailedQueue(q.Name)
		if _, isMissing := slices.BinarySearch(missing, defaultName); isMissing {
			queues = append(queues, q.Name)
		} else if slices.Contains(named, defaultName) {
			unassigned--
		}
	}
	if unassigned >= len(queues) {
		return nil
	}
	return queues
}
