package ladderui

import (
	"cmp"
	"context"
	"html/template"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops"
)

// A consumerQueue is a row of the table of queues.
type consumerQueue struct {
	ops.ConsumerQueue
	ID       string // of its cells
	HoldBack *ops.Hold
	Stats    *ops.Backlog // nil without statistics
	Retrying int
	Failed   *int64
	now      time.Time
}

const (
	// maxStatsQueues limits what a page asks the management API. The fullest queues are chosen.
	maxStatsQueues = 100
	// backlogThreshold is the number of ready messages from which a page says where a queue is heading.
	backlogThreshold = 20
	maxStatsAge      = 20 * time.Second
)

func newConsumerQueues(report *ops.Report, d *journalSummary, stats map[string]ops.Backlog) (all []consumerQueue) {
	failed := map[string]*int64{}
	for _, q := range report.FailedQueues {
		if !slices.Contains(report.Uncounted, q.Queue) {
			failed[q.Queue] = new(q.Ready + q.Unacknowledged)
		}
	}
	for _, q := range report.Queues {
		row := consumerQueue{ConsumerQueue: q, ID: "q" + strconv.FormatUint(hash(nil, q.Queue), 36), Failed: failed[ladder.FailedQueue(q.Queue)], now: report.Taken}
		if b, ok := stats[q.Queue]; ok {
			row.Stats = &b
		}
		if d != nil {
			row.Retrying = d.retriesByQueue[q.Queue]
			if i := slices.IndexFunc(d.holdBacks, func(h ops.Hold) bool { return h.Queue == q.Queue }); i >= 0 {
				row.HoldBack = &d.holdBacks[i]
			}
		}
		all = append(all, row)
	}
	return all
}

// Link returns the address of the queue's page.
func (q consumerQueue) Link() template.URL { return pageURL("queue", "name", q.Queue) }

// FailedLink returns the address of the queue's failed messages.
func (q consumerQueue) FailedLink() template.URL {
	return pageURL("messages", "queue", ladder.FailedQueue(q.Queue))
}

// A stateBadge says whether a queue's messages are being handled. Class is that of its badge.
type stateBadge struct{ Name, Class, Detail string }

// State returns the queue's state.
func (q consumerQueue) State() stateBadge {
	switch {
	case q.Paused && orZero(q.Consumers) > 0:
		return stateBadge{"paused", "warn", "but " + pluralize(int(*q.Consumers), "consumer") + " still at work"}
	case q.Paused && orZero(q.Unacknowledged) > 0:
		return stateBadge{"paused", "warn", "finishing " + pluralize(int(*q.Unacknowledged), "message")}
	case q.Paused:
		return stateBadge{"paused", "warn", ""}
	case q.HoldBack != nil:
		return stateBadge{"holding back", "warn", ""}
	case q.Consumers == nil:
		return stateBadge{"not paused", "note", ""}
	case *q.Consumers > 0 || q.Stats != nil && q.Stats.Out > 0: // under a slow rate, consumers subscribe only for their turns
		return stateBadge{"running", "good", ""}
	case orZero(q.Ready) > 0:
		return stateBadge{"no consumer", "bad", "unless it holds back or waits for its rate"}
	}
	return stateBadge{"no consumer", "note", ""}
}

// urgency puts the queues that need a look first.
func (q consumerQueue) urgency() int {
	switch {
	case q.Paused || q.HoldBack != nil || orZero(q.Ready) >= backlogThreshold:
		return 2
	case q.Retrying > 0 || orZero(q.Failed) > 0:
		return 1
	}
	return 0
}

// Sparkline returns the queue's lengths.
func (q consumerQueue) Sparkline() (line sparkline) {
	if q.Stats != nil {
		for _, n := range q.Stats.Lengths {
			line = append(line, int(n))
		}
	}
	return line
}

// HasBacklog reports whether enough messages wait to say where the queue is heading.
func (q consumerQueue) HasBacklog() bool {
	return q.Stats != nil && orZero(q.Ready) >= backlogThreshold
}

// IsGrowing reports whether a backlog is getting larger.
func (q consumerQueue) IsGrowing() bool { return q.HasBacklog() && q.Stats.Growth > 0 }

// DrainedAt returns when the backlog is gone at the present rates. It is zero if that is not in sight.
func (q consumerQueue) DrainedAt() time.Time {
	if !q.HasBacklog() || q.Stats.Growth >= 0 || q.Paused || q.HoldBack != nil {
		return time.Time{}
	}
	seconds := float64(*q.Ready) / -q.Stats.Growth
	if seconds > (30 * 24 * time.Hour).Seconds() {
		return time.Time{}
	}
	return q.now.Add(time.Duration(math.Ceil(seconds)) * time.Second)
}

// backlogChart returns the sum of the queues' lengths.
func backlogChart(queues []consumerQueue, now time.Time, p period) (c chart, known bool) {
	p = p.ForBacklogs()
	c = newChart("Backlog in the last "+p.Title, p.edges(now), series{"ready or in a handler", "main"})
	c.IsGauge = true
	for _, q := range queues {
		if q.Stats == nil {
			continue
		}
		known = true
		for i, b := range c.Bars {
			// A length is from the end of its step. The statistics can be older than the last bar.
			at := int(b.From.Add(p.barLength).Sub(q.Stats.From) / q.Stats.Step)
			c.Bars[i].Values[0] += int(q.Stats.Lengths[max(0, min(at, len(q.Stats.Lengths)-1))])
		}
	}
	return c, known
}

// backlogStats returns the past of the consumers' queues and of their failed queues.
func (h *handler) backlogStats(ctx context.Context, report *ops.Report, p period) (map[string]ops.Backlog, error) {
	if report.Queues == nil {
		return nil, nil //nolint:nilnil // the page says that the management API is lacking
	}
	p = p.ForBacklogs()
	return h.statsCaches[slices.Index(periods[:], p)].get(ctx, &h.background, maxStatsAge, func(ctx context.Context) (map[string]ops.Backlog, error) {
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
		return h.Operator.Backlogs(ctx, p.Length, names...)
	})
}

func orZero(n *int64) int64 {
	if n == nil {
		return 0
	}
	return *n
}
