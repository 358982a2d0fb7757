package ladderui

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/ops"
)

// A board is the part of the overview that page.js refreshes. It needs no message to be read.
type board struct {
	sides
	Period    period
	MayChange bool
	// Only is the queue that the board is limited to, or "".
	Only    string
	Waiting waiting
	Queues  []consumerQueue
	Charts  []chart

	Ready, Failed, Parked *int64
	SomeUncounted         bool // Ready lacks a queue
	// Growth is that of all queues, in messages a second. It is valid if HasPast is true.
	Growth  float64
	HasPast bool
	PastErr error

	past         map[string]ops.Backlog
	failedQueues []ops.FailedQueue
}

// newBoard joins a report, the journal and the timers with the past of the queues.
func (h *handler) newBoard(r *request, report *ops.Report, aside func() sides, only string) *board {
	b := &board{Period: periodOf(r), MayChange: r.mayChange, Only: only, Waiting: newWaiting(report), Failed: failedIn(report), Parked: parkedIn(report)}
	ctx, cancel := context.WithTimeout(r.Context(), statusLimit)
	defer cancel()
	b.past, b.PastErr = h.backlogs(ctx, report, b.Period)
	b.sides = aside()
	b.Queues = slices.DeleteFunc(newConsumerQueues(report, b.Journal, b.past), func(q consumerQueue) bool { return !b.has(q.Queue) })
	slices.SortStableFunc(b.Queues, func(a, b consumerQueue) int { return cmp.Compare(b.urgency(), a.urgency()) })
	if report.Queues != nil {
		b.Ready = new(int64)
	}
	for _, q := range b.Queues {
		*b.Ready += orZero(q.Ready)
		b.SomeUncounted = b.SomeUncounted || q.Ready == nil
		if q.Past != nil {
			b.Growth += q.Past.Growth
		}
	}
	b.failedQueues = report.FailedQueues
	if d := b.Journal; d != nil {
		b.Charts = append(b.Charts, b.Period.chart(d.At, d.failures(b.Period), func(f ops.Failures) bool { return b.has(f.Queue) }))
	}
	backlog, known := backlogChart(b.Queues, report.Taken, b.Period)
	b.HasPast = known
	due := b.Outlook != nil && only == ""
	if known && (!due || b.Journal == nil) { // two charts fit side by side, and the table has each backlog
		b.Charts = append(b.Charts, backlog)
	}
	if due {
		b.Charts = append(b.Charts, b.Outlook.Day)
	}
	return b
}

func (b *board) has(queue string) bool { return b.Only == "" || b.Only == queue }

// queuesAtHome is the number of queues that the overview shows without a click.
const queuesAtHome = 10

// First returns the board with only its first queues.
func (b *board) First() *board { return b.with(b.Queues[:min(len(b.Queues), queuesAtHome)]) }

// Rest returns the board with the queues that First lacks, or nil.
func (b *board) Rest() *board {
	if len(b.Queues) <= queuesAtHome {
		return nil
	}
	return b.with(b.Queues[queuesAtHome:])
}

func (b *board) with(queues []consumerQueue) *board {
	other := *b
	other.Queues = queues
	return &other
}

// OldSince returns the time of numbers that are from an earlier visit, or zero; see [memo].
func (b *board) OldSince() (at time.Time) {
	if b.Journal != nil {
		at = b.Journal.At
	}
	if b.Outlook != nil {
		at = earlier(at, b.Outlook.at)
	}
	if time.Since(at) < time.Minute {
		return time.Time{}
	}
	return at
}

// FailedTrend says how the queues that have failed messages have changed in the period of the backlogs.
func (b *board) FailedTrend() string {
	var change int64
	for _, q := range b.failedQueues {
		past, known := b.past[q.Queue]
		switch n := q.Ready + q.Unacknowledged; {
		case n > 0 && !known:
			return "they are not tried again"
		case n > 0:
			change += n - past.Lengths[0]
		}
	}
	period := " in the last " + b.Period.OfBacklogs().Title
	switch {
	case change > 0:
		return "up " + number(change) + period
	case change < 0:
		return "down " + number(-change) + period
	}
	return "no change" + period
}

// Trend says where the sum of ready messages is heading.
func (b *board) Trend() string {
	switch {
	case !b.HasPast:
		return "due, and in their queues"
	case orZero(b.Ready) < notableBacklog:
		return "no backlog"
	case b.Growth > 0:
		return "rising, " + rate(b.Growth) + " a second"
	case b.Growth < 0:
		return "falling, " + rate(math.Abs(b.Growth)) + " a second"
	}
	return "not changing"
}

// troubledAtHome limits the queues that the overview names above its numbers.
const troubledAtHome = 3

// Troubled returns the queues that hold back or have a backlog, the fullest first. A paused queue has
// a finding instead.
func (b *board) Troubled() []consumerQueue {
	all := slices.DeleteFunc(slices.Clone(b.Queues), func(q consumerQueue) bool { return q.Paused || q.Hold == nil && !q.HasBacklog() })
	slices.SortStableFunc(all, func(a, b consumerQueue) int { return cmp.Compare(orZero(b.Ready), orZero(a.Ready)) })
	return all[:min(len(all), troubledAtHome)]
}
