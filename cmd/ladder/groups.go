package main

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/optional"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/ops"
)

// messageGroups has the failed messages by reason, and the parked messages by destination.
type messageGroups struct {
	byQueue map[string][]overview.Group // nil for a queue that was not read in full
	readAt  time.Time
}

// These limits keep "status" quick. The fullest queues that fit are read.
const (
	maxGroupedQueues = 8
	maxGroupedTotal  = 2 * overview.MaxGroupedMessages
)

// concurrentGroupings fits a user's limits of six connections and ten channels.
const concurrentGroupings = 4

// readGroups reads failed queues and the parking queue. The timeout limits each read, and also the
// time in which reads begin.
func readGroups(ctx context.Context, o *ops.Operator, r *ops.Report, queues []ops.FailedQueue, timeout time.Duration) *messageGroups {
	slots := make(chan struct{}, concurrentGroupings)
	began := time.Now()
	groups := &messageGroups{byQueue: map[string][]overview.Group{}, readAt: r.Taken}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, q := range queuesToGroup(r, queues) {
		slots <- struct{}{}
		if time.Since(began) >= timeout {
			break
		}
		wg.Go(func() {
			defer func() { <-slots }()
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			scan, _ := overview.ScanGroups(ctx, o, q.Queue) // "failed list" explains an error
			mu.Lock()
			defer mu.Unlock()
			groups.byQueue[q.Queue] = scan.Groups
		})
	}
	wg.Wait()
	return groups
}

// queuesToGroup chooses the first queues that fit the limits. It skips a queue if reading could harm
// its messages, or if a replay seems to be running. The result has the shortest queue first, because
// long ones can keep all slots until the time is over.
func queuesToGroup(r *ops.Report, queues []ops.FailedQueue) (chosen []ops.FailedQueue) {
	budget := int64(maxGroupedTotal)
	for _, q := range queues {
		exceedsLimits := len(chosen) == maxGroupedQueues || q.Ready > min(budget, overview.MaxGroupedMessages)
		if q.Ready == 0 || exceedsLimits {
			continue
		}
		hasOtherReader := q.Unacknowledged > 0
		if q.Limited || hasOtherReader || slices.Contains(r.Uncounted, q.Queue) {
			continue
		}
		chosen = append(chosen, q)
		budget -= q.Ready
	}
	slices.SortStableFunc(chosen, func(a, b ops.FailedQueue) int { return cmp.Compare(a.Ready, b.Ready) })
	return chosen
}

// parkingQueueOf describes the parking queue for readGroups.
func parkingQueueOf(r *ops.Report) []ops.FailedQueue {
	return []ops.FailedQueue{{
		Queue:          r.Parking.Queue,
		Ready:          optional.OrZero(r.Parking.Ready),
		Unacknowledged: r.Parking.Unacknowledged,
		Limited:        r.Parking.Limited,
	}}
}

// nonEmptyFailedQueues returns the failed queues with messages, the fullest first. If only is set,
// it considers only the failed queue of that consumer's queue.
func nonEmptyFailedQueues(r *ops.Report, only string) []ops.FailedQueue {
	messages := func(q ops.FailedQueue) int64 { return q.Ready + q.Unacknowledged }
	all := slices.DeleteFunc(slices.Clone(r.FailedQueues), func(q ops.FailedQueue) bool {
		isOtherQueue := only != "" && q.Queue != ladder.FailedQueue(only)
		return messages(q) == 0 || isOtherQueue
	})
	slices.SortStableFunc(all, func(a, b ops.FailedQueue) int {
		return cmp.Compare(messages(b), messages(a))
	})
	return all
}

// ofFailedQueues returns the groups of the failed queues that still have messages. The value is nil
// for a queue that was not read.
func (g *messageGroups) ofFailedQueues(r *ops.Report) map[string][]overview.Group {
	all := map[string][]overview.Group{}
	for _, q := range nonEmptyFailedQueues(r, "") {
		all[q.Queue] = g.byQueue[q.Queue]
	}
	return all
}
