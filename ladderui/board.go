package ladderui

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/ops"
)

// A dashboard holds the totals, charts and queue table of the overview, which page.js refreshes.
// Building a dashboard reads no messages from queues.
type dashboard struct {
	extras
	Period    period
	MayChange bool
	// OnlyQueue, if set, limits the dashboard to one queue.
	OnlyQueue string
	Waiting   waitingSummary
	Queues    []consumerQueue
	Charts    []chart

	Ready, Failed, Parked *int64
	SomeUncounted         bool // Ready omits a queue whose length is unknown
	// Growth is the total growth of all queues, in messages per second. It is valid only if
	// HasStats is true.
	Growth   float64
	HasStats bool
	StatsErr error

	stats        map[string]ops.Backlog
	failedQueues []ops.FailedQueue
}

// newDashboard combines the broker's report, the queues' statistics, and the summaries of the
// journal and the timers.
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
	// Only two charts fit side by side. If there are three, omit the backlog chart, because the
	// table also shows each queue's backlog.
	if known && (!due || b.Journal == nil) {
		b.Charts = append(b.Charts, backlog)
	}
	if due {
		b.Charts = append(b.Charts, b.TimerSummary.DayChart)
	}
	return b
}

func (b *dashboard) includes(queue string) bool { return b.OnlyQueue == "" || b.OnlyQueue == queue }

// maxOverviewQueues is the number of queues in the overview's table. The others are collapsed.
const maxOverviewQueues = 10

// First returns a copy of the dashboard with only the queues that are always visible.
func (b *dashboard) First() *dashboard {
	return b.withQueues(b.Queues[:min(len(b.Queues), maxOverviewQueues)])
}

// Rest returns a copy of the dashboard with only the collapsed queues, or nil if there are none.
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

// StaleSince returns when the cached numbers of retries and timers were counted, if that was at
// least a minute ago. Otherwise it returns the zero time.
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

// FailedTrend describes how the number of failed messages has changed, such as "up 5 in the last
// hour". It ignores failed queues that are empty now.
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

// Trend describes whether the total of ready messages is rising or falling.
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

// maxTroubledQueues limits the alerts about queues at the top of the overview.
const maxTroubledQueues = 3

// Troubled returns the queues that have a backlog, or whose consumers hold back because a
// dependency is down. The fullest queue comes first. Paused queues are omitted, because the page
// already lists them among the inspection's findings.
func (b *dashboard) Troubled() []consumerQueue {
	all := slices.DeleteFunc(slices.Clone(b.Queues), func(q consumerQueue) bool { return q.Paused || q.HoldBack == nil && !q.HasBacklog() })
	slices.SortStableFunc(all, func(a, b consumerQueue) int { return cmp.Compare(orZero(b.Ready), orZero(a.Ready)) })
	return all[:min(len(all), maxTroubledQueues)]
}
