package ladderui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"html/template"
	"math"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/rabbitladder/ladder"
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
	HeldKeys  int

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

// extras holds the optional summaries that a page shows in addition to the queue counts.
type extras struct {
	Journal      *journalSummary // nil if there is no journal, or it could not be read
	TimerSummary *timerSummary   // nil if there is no database, or it could not be read
	JournalErr   error
}

// startLoadingExtras loads the summaries of the journal and the timers concurrently, and returns a
// function that waits for them. The timeout starts now, not when that function is called.
func (h *handler) startLoadingExtras(ctx context.Context, timeout time.Duration) func() extras {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	var s extras
	var wg sync.WaitGroup
	wg.Go(func() {
		s.Journal, s.JournalErr = h.journalCache.get(ctx, &h.background, maxCacheAge, h.loadJournalSummary)
		if errors.Is(s.JournalErr, context.DeadlineExceeded) {
			s.JournalErr = errors.New("the journal has not answered yet")
		} else if s.JournalErr != nil {
			s.JournalErr = fmt.Errorf("the journal cannot be read: %w", s.JournalErr)
		}
	})
	if h.Timers != nil {
		wg.Go(func() {
			if o, err := h.timerCache.get(ctx, &h.background, maxCacheAge, h.loadTimerSummary); err == nil { // startTimerCheck reports database errors
				s.TimerSummary = &o
			}
		})
	}
	return func() extras {
		defer cancel()
		wg.Wait()
		return s
	}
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
		for queue, keys := range d.heldKeysByQueue {
			if b.includes(queue) {
				b.HeldKeys += keys
			}
		}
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

// The overview's table shows the first maxOverviewQueues queues, and collapses the others.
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

// Troubled returns the queues that have a backlog, or whose consumers have stopped taking messages
// because a dependency is down. It returns at most maxTroubledQueues, fullest first. Paused queues
// are omitted, because the page already has a warning for each.
func (b *dashboard) Troubled() []consumerQueue {
	all := slices.DeleteFunc(slices.Clone(b.Queues), func(q consumerQueue) bool { return q.Paused || q.HoldBack == nil && !q.HasBacklog() })
	slices.SortStableFunc(all, func(a, b consumerQueue) int { return cmp.Compare(orZero(b.Ready), orZero(a.Ready)) })
	return all[:min(len(all), maxTroubledQueues)]
}

// A consumerQueue is a row of the table of queues.
type consumerQueue struct {
	ops.ConsumerQueue
	ID       string // HTML id of the row, by which page.js refreshes it
	HoldBack *ops.Hold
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
			row.Retrying, row.HeldKeys = d.retriesByQueue[q.Queue], d.heldKeysByQueue[q.Queue]
			if i := slices.IndexFunc(d.holdBacks, func(h ops.Hold) bool { return h.Queue == q.Queue }); i >= 0 {
				row.HoldBack = &d.holdBacks[i]
			}
		}
		all = append(all, row)
	}
	return all
}

func (q consumerQueue) Link() template.URL { return pageURL("queue", "name", q.Queue) }

func (q consumerQueue) FailedLink() template.URL {
	return pageURL("messages", "queue", ladder.FailedQueue(q.Queue))
}

// A stateBadge shows whether a queue's messages are being handled. Class is a CSS class.
type stateBadge struct{ Name, Class, Detail string }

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
	// With a low rate limit, consumers unsubscribe between messages. So a queue counts as running
	// whenever messages are leaving it, even if it has no consumer right now.
	case *q.Consumers > 0 || q.Stats != nil && q.Stats.Out > 0:
		return stateBadge{"running", "good", ""}
	case orZero(q.Ready) > 0:
		return stateBadge{"no consumer", "bad", "unless it holds back or waits for its rate"}
	}
	return stateBadge{"no consumer", "note", ""}
}

// urgency is the table's sort key. It is higher for queues that need attention.
func (q consumerQueue) urgency() int {
	switch {
	case q.Paused || q.HoldBack != nil || orZero(q.Ready) >= backlogThreshold:
		return 2
	case q.Retrying > 0 || q.HeldKeys > 0 || orZero(q.Failed) > 0:
		return 1
	}
	return 0
}

func (q consumerQueue) Sparkline() (line sparkline) {
	if q.Stats != nil {
		for _, n := range q.Stats.Lengths {
			line = append(line, int(n))
		}
	}
	return line
}

func (q consumerQueue) HasBacklog() bool {
	return q.Stats != nil && orZero(q.Ready) >= backlogThreshold
}

func (q consumerQueue) IsGrowing() bool { return q.HasBacklog() && q.Stats.Growth > 0 }

// DrainedAt estimates when the backlog will be gone at the current rates. It returns the zero time
// if there is no shrinking backlog, if consumption has stopped, or if the estimate is over 30 days.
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

// backlogChart returns a chart of the queues' total length. known is false if no queue has Stats.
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
			// Use the sample at the end of the bar. Clamp the index, because the statistics can end
			// before the last bar.
			at := int(b.From.Add(p.barLength).Sub(q.Stats.From) / q.Stats.Step)
			c.Bars[i].Values[0] += int(q.Stats.Lengths[max(0, min(at, len(q.Stats.Lengths)-1))])
		}
	}
	return c, known
}

// backlogStats returns the recent lengths and rates of the consumers' queues and their failed
// queues, by queue name.
func (h *handler) backlogStats(ctx context.Context, report *ops.Report, p period) (map[string]ops.Backlog, error) {
	if report.Queues == nil {
		return nil, nil //nolint:nilnil // the page itself warns that there is no management API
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
