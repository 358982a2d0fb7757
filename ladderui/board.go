package ladderui

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/ops"
)

// A dashboard is the part of the overview that page.js refreshes. It needs no message to be read.
type dashboard struct {
	extras
	Period    period
	MayChange bool
	// OnlyQueue is the queue that the board is limited to, or "".
	OnlyQueue string
	Waiting   waitingSummary
	Queues    []consumerQueue
	Charts    []chart

	Ready, Failed, Parked *int64
	SomeUncounted         bool // Ready lacks a queue
	// Growth is that of all queues, in messages a second. It is valid if HasStats is true.
	Growth   float64
	HasStats bool
	StatsErr error

	stats        map[string]ops.Backlog
	failedQueues []ops.FailedQueue
}

// newDashboard joins a report, the journal and the timers with the past of the queues.
func (h *handler) newDashboard(r *request, report *ops.Report, waitForExtras func() extras, only string) *dashboard {
	b := &dashboard{Period: requestedPeriod(r), MayChange: r.mayChange, OnlyQueue: only, Waiting: newWaitingSummary(report), Failed: countFailed(report), Parked: countParked(report)}
	ctx, cancel := context.WithTimeout(r.Context(), optionalDataTimeout)
	defer cancel()
	b.stats, b.StatsErr = h.backlogStats(ctx, report, b.Period)
	b.extras = waitForExtras()
	b.Queues = slices.DeleteFunc(newConsumerQueues(report, b.Journal, b.stats), func(q consumerQueue) bool { return !b.includes(q.Queue) })
	slices.SortStableFunc(b.Queues, func(a, b consumerQueue) int { return cmp.Compare(b.urgency(), a.urgency()) })
	if report.Queues != nil {
		b.Ready = new(int64)
	}
	for _, q := range b.Queues {
		*b.Ready += orZero(q.Ready)
		b.SomeUncounted = b.SomeUncounted || q.Ready == nil
		if q.Stats != nil {
			b.Growth += q.Stats.Growth
		}
	}
	b.failedQueues = report.FailedQueues
	if d := b.Journal; d != nil {
		b.Charts = append(b.Charts, b.Period.failureChart(d.At, d.failures(b.Period), func(f ops.Failures) bool { return b.includes(f.Queue) }))
	}
	backlog, known := backlogChart(b.Queues, report.Taken, b.Period)
	b.HasStats = known
	due := b.TimerSummary != nil && only == ""
	if known && (!due || b.Journal == nil) { // two charts fit side by side, and the table has each backlog
		b.Charts = append(b.Charts, backlog)
	}
	if due {
		b.Charts = append(b.Charts, b.TimerSummary.DayChart)
	}
	return b
}

func (b *dashboard) includes(queue string) bool { return b.OnlyQueue == "" || b.OnlyQueue == queue }

// maxOverviewQueues is the number of queues that the overview shows without a click.
const maxOverviewQueues = 10

// First returns the board with only its first queues.
func (b *dashboard) First() *dashboard {
	return b.withQueues(b.Queues[:min(len(b.Queues), maxOverviewQueues)])
}

// Rest returns the board with the queues that First lacks, or nil.
func (b *dashboard) Rest() *dashboard {
	if len(b.Queues) <= maxOverviewQueues {
		return nil
	}
	return b.withQueues(b.Queues[maxOverviewQueues:])
}

func (b *dashboard) withQueues(queues []consumerQueue) *dashboard {
	other := *b
	other.Queues = queues
	return &other
}

// StaleSince returns the time of numbers that are from an earlier visit, or zero; see [memo].
func (b *dashboard) StaleSince() (at time.Time) {
	if b.Journal != nil {
		at = b.Journal.At
	}
	if b.TimerSummary != nil {
		at = earlier(at, b.TimerSummary.countedAt)
	}
	if time.Since(at) < time.Minute {
		return time.Time{}
	}
	return at
}

// FailedTrend says how the queues that have failed messages have changed in the period of the backlogs.
func (b *dashboard) FailedTrend() string {
	var change int64
	for _, q := range b.failedQueues {
		stats, known := b.stats[q.Queue]
		switch n := q.Ready + q.Unacknowledged; {
		case n > 0 && !known:
			return "they are not tried again"
		case n > 0:
			change += n - stats.Lengths[0]
		}
	}
	period := " in the last " + b.Period.ForBacklogs().Title
	switch {
	case change > 0:
		return "up " + formatNumber(change) + period
	case change < 0:
		return "down " + formatNumber(-change) + period
	}
	return "no change" + period
}

// Trend says where the sum of ready messages is heading.
func (b *dashboard) Trend() string {
	switch {
	case !b.HasStats:
		return "due, and in their queues"
	case orZero(b.Ready) < backlogThreshold:
		return "no backlog"
	case b.Growth > 0:
		return "rising, " + formatRate(b.Growth) + " a second"
	case b.Growth < 0:
		return "falling, " + formatRate(math.Abs(b.Growth)) + " a second"
	}
	return "not changing"
}

// maxTroubledQueues limits the queues that the overview names above its numbers.
const maxTroubledQueues = 3

// Troubled returns the queues that hold back or have a backlog, the fullest first. A paused queue has
// a finding instead.
func (b *dashboard) Troubled() []consumerQueue {
	all := slices.DeleteFunc(slices.Clone(b.Queues), func(q consumerQueue) bool { return q.Paused || q.HoldBack == nil && !q.HasBacklog() })
	slices.SortStableFunc(all, func(a, b consumerQueue) int { return cmp.Compare(orZero(b.Ready), orZero(a.Ready)) })
	return all[:min(len(all), maxTroubledQueues)]
}
