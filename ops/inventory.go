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
	// Report is like the result of [Operator.Glance], but its FailedQueues don't depend on counts.
	Report *Report
	// Stopped is the queue of stopped messages, or nil if it does not exist.
	Stopped *FailedQueue
	// WrongNames are the names in Config.FailedQueues that no queue has.
	WrongNames []string
	// WithoutFailedQueue has the queues that receive retries, and so have a Consumer, but have no
	// failed queue with the default name.
	WithoutFailedQueue []string
	// OtherLadders are the names of the other ladders in the virtual host.
	OtherLadders []string
	// OtherFailedQueues are named like failed queues, but nothing ties them to this ladder.
	OtherFailedQueues []string
}

func (o *Operator) takeInventory(ctx context.Context) (inventory, error) {
	s := snapshot.New()
	s.Failed.IgnoreCounts = true
	report, err := o.glance(ctx, s)
	if err != nil || report.FailedQueues == nil {
		return inventory{Report: report}, err
	}
	l := o.client.Ladder
	found := inventory{
		Report:            report,
		WrongNames:        s.Failed.WrongNames,
		OtherLadders:      s.OtherLadders(l),
		OtherFailedQueues: s.UnrelatedFailedQueues(),
	}
	if q, exists := s.Queue[l.StoppedQueue()]; exists {
		found.Stopped = &FailedQueue{
			Queue:          q.Name,
			Ready:          s.Depths.Ready[q.Name],
			Unacknowledged: s.BeingRead(q.Name),
			Limited:        s.UnsafeToRead(q),
		}
	}
	missing := s.MissingFailedQueues(l)
	for _, q := range s.Consumers.Queues {
		if _, isMissing := slices.BinarySearch(missing, ladder.FailedQueue(q.Name)); isMissing {
			found.WithoutFailedQueue = append(found.WithoutFailedQueue, q.Name)
		}
	}
	return found, nil
}
