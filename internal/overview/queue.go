package overview

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

// A Queue is a consumer's queue, with what the broker's statistics and the journal know about it.
type Queue struct {
	ops.ConsumerQueue
	Hold     *ops.Hold
	Stats    *ops.Backlog // recent lengths and rates, or nil if the broker has no statistics
	Retrying int
	HeldKeys int
	Failed   *int64
	now      time.Time
}

const (
	// maxStatsQueues limits the queues whose statistics are fetched from the management API. The
	// fullest queues are chosen.
	maxStatsQueues = 100
	// A queue with at least backlogThreshold ready messages is shown as having a backlog.
	backlogThreshold = 20
)

// ReadStats returns the recent lengths and rates of the consumers' queues and their failed queues,
// by queue name. It needs the management API.
func ReadStats(ctx context.Context, o *ops.Operator, report *ops.Report, age time.Duration) (map[string]ops.Backlog, error) {
	var names []string
	queues := slices.SortedStableFunc(slices.Values(report.Queues), func(a, b ops.ConsumerQueue) int { return cmp.Compare(orZero(b.Ready), orZero(a.Ready)) })
	for _, q := range queues[:min(len(queues), maxStatsQueues)] {
		names = append(names, q.Queue)
	}
	failed := slices.SortedStableFunc(slices.Values(report.FailedQueues), func(a, b ops.FailedQueue) int { return cmp.Compare(b.Ready+b.Unacknowledged, a.Ready+a.Unacknowledged) })
	for _, q := range failed[:min(len(failed), maxStatsQueues)] {
		if q.Ready+q.Unacknowledged > 0 {
			names = append(names, q.Queue)
		}
	}
	return o.Backlogs(ctx, age, names...)
}

func newQueues(report *ops.Report, d *Journal, stats map[string]ops.Backlog) (all []Queue) {
	failed := map[string]*int64{}
	for _, q := range report.FailedQueues {
		if !slices.Contains(report.Uncounted, q.Queue) {
			failed[q.Queue] = new(q.Ready + q.Unacknowledged)
		}
	}
	for _, q := range report.Queues {
		row := Queue{ConsumerQueue: q, Failed: failed[ladder.FailedQueue(q.Queue)], now: report.Taken}
		if b, ok := stats[q.Queue]; ok {
			row.Stats = &b
		}
		if d != nil {
			row.Retrying, row.HeldKeys = d.retriesByQueue[q.Queue], d.heldKeysByQueue[q.Queue]
			if i := slices.IndexFunc(d.holds, func(h ops.Hold) bool { return h.Queue == q.Queue }); i >= 0 {
				row.Hold = &d.holds[i]
			}
		}
		all = append(all, row)
	}
	return all
}

// A State says whether a queue's messages are being handled. Class is "good", "note", "warn" or
// "bad".
type State struct{ Name, Class, Detail string }

// State returns the queue's state.
func (q Queue) State() State {
	switch {
	case q.Paused && orZero(q.Consumers) > 0:
		return State{"paused", "warn", "but " + humanize.Count(int(*q.Consumers), "consumer") + " still at work"}
	case q.Paused && orZero(q.Unacknowledged) > 0:
		return State{"paused", "warn", "finishing " + humanize.Count(int(*q.Unacknowledged), "message")}
	case q.Paused:
		return State{"paused", "warn", ""}
	case q.Hold != nil:
		return State{"holding back", "warn", ""}
	case q.Consumers == nil:
		return State{"not paused", "note", ""}
	// With a low rate limit, consumers unsubscribe between messages. So a queue counts as running
	// whenever messages are leaving it, even if it has no consumer right now.
	case *q.Consumers > 0 || q.Stats != nil && q.Stats.Out > 0:
		return State{"running", "good", ""}
	case orZero(q.Ready) > 0:
		return State{"no consumer", "bad", "unless it holds back or waits for its rate"}
	}
	return State{"no consumer", "note", ""}
}

// urgency is the table's sort key. It is higher for queues that need attention.
func (q Queue) urgency() int {
	switch {
	case q.Paused || q.Hold != nil || orZero(q.Ready) >= backlogThreshold:
		return 2
	case q.Retrying > 0 || q.HeldKeys > 0 || orZero(q.Failed) > 0:
		return 1
	}
	return 0
}

// HasBacklog reports whether so many messages are ready that their trend matters.
func (q Queue) HasBacklog() bool {
	return q.Stats != nil && orZero(q.Ready) >= backlogThreshold
}

// IsGrowing reports whether the queue has a backlog that grows.
func (q Queue) IsGrowing() bool { return q.HasBacklog() && q.Stats.Growth > 0 }

// DrainedAt estimates when the backlog will be gone at the current rates. It returns the zero time
// if there is no shrinking backlog, if consumption has stopped, or if the estimate is over 30 days.
func (q Queue) DrainedAt() time.Time {
	if !q.HasBacklog() || q.Stats.Growth >= 0 || q.Paused || q.Hold != nil {
		return time.Time{}
	}
	seconds := float64(*q.Ready) / -q.Stats.Growth
	if seconds > (30 * 24 * time.Hour).Seconds() {
		return time.Time{}
	}
	return q.now.Add(time.Duration(math.Ceil(seconds)) * time.Second)
}
