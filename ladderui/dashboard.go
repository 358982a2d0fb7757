package ladderui

import (
	"context"
	"errors"
	"fmt"
	"html/template"
	"slices"
	"strconv"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/safe"
	"github.com/rabbitladder/ladder/internal/text/commandline"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

// A dashboard holds the totals, charts and queue table of the overview. Building a dashboard reads
// no messages from queues.
type dashboard struct {
	*overview.Overview
	extras
	Period    period
	MayChange bool
	Rows      []queueRow
	Charts    []chart
	StatsErr  error

	StoppedNotes []string
	// MayBeSlow is true if a longer timeout could fill in missing counts.
	MayBeSlow bool

	stats        map[string]ops.Backlog
	failedQueues []ops.FailedQueue
}

// extras holds the optional summaries that a page shows in addition to the queue counts.
type extras struct {
	Journal      *overview.Journal // nil if there is no journal, or it could not be read
	TimerSummary *timerSummary     // nil if there is no database, or it could not be read
	JournalErr   error
}

// startLoadingExtras loads the summaries of the journal and the timers concurrently, and returns a
// function that waits for them. The timeout starts now, not when that function is called.
func (h *handler) startLoadingExtras(ctx context.Context, timeout time.Duration) func() extras {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	var s extras
	group := safe.Group{Logger: h.logger}
	group.Go("waiting for the journal", func() {
		s.Journal, s.JournalErr = h.journalCache.get(ctx, &h.background, maxCacheAge, h.loadJournalSummary)
		if errors.Is(s.JournalErr, context.DeadlineExceeded) {
			s.JournalErr = errors.New("the journal has not answered yet")
		} else if s.JournalErr != nil {
			s.JournalErr = fmt.Errorf("the journal cannot be read: %w", s.JournalErr)
		}
	}, func(err error) { s.JournalErr = err })
	if h.Timers != nil {
		group.Go("waiting for the timers", func() {
			if o, err := h.timerCache.get(ctx, &h.background, maxCacheAge, h.loadTimerSummary); err == nil { // startTimerCheck reports database errors
				s.TimerSummary = &o
			}
		}, safe.OnlyLog)
	}
	return func() extras {
		defer cancel()
		group.Wait()
		return s
	}
}

// stopCommand returns "ladder delayed stop" with the ladder's flags. It returns "" for other
// libraries' formats, which that command refuses.
func (h *handler) stopCommand() string {
	if h.Operator.Ladder().StoppedQueue() == "" {
		return ""
	}
	return commandline.Complete(commandline.For("delayed stop"), h.Operator.Ladder())
}

// newDashboard combines the broker's report, the queues' statistics, and the summaries of the
// journal and the timers.
func (h *handler) newDashboard(r *request, report *ops.Report, waitForExtras func() extras, only string) *dashboard {
	b := &dashboard{Period: requestedPeriod(r), MayChange: r.mayChange, failedQueues: report.FailedQueues}
	ctx, cancel := context.WithTimeout(r.Context(), optionalDataTimeout)
	defer cancel()
	b.stats, b.StatsErr = h.backlogStats(ctx, report, b.Period)
	b.extras = waitForExtras()
	b.Overview = overview.New(report, b.Journal, b.stats, only)
	b.StoppedNotes = overview.StoppedNotes(h.Operator.Ladder(), report)
	b.MayBeSlow = len(report.Uncounted) > 0 || hasFinding(report, ops.ManagementUnreachable)
	b.Rows = newQueueRows(b.Queues)
	if d := b.Journal; d != nil {
		failures := d.Failures(b.Period.start(d.At))
		included := func(f ops.Failures) bool { return b.Includes(f.Queue) }
		b.Charts = append(b.Charts, b.Period.failureChart(d.At, failures, included))
	}
	if b.HasStats {
		b.Charts = append(b.Charts, backlogChart(b.Queues, report.Taken, b.Period))
	}
	if b.TimerSummary != nil && only == "" {
		b.Charts = append(b.Charts, b.TimerSummary.DayChart)
	}
	return b
}

// OverviewTabs returns the links to the overview's periods.
func (b *dashboard) OverviewTabs() []tab { return b.Period.tabs("./") }

// The overview's table shows the first maxOverviewQueues queues, and collapses the others.
const maxOverviewQueues = 10

// First returns a copy of the dashboard with only the queues that are always visible.
func (b *dashboard) First() *dashboard {
	return b.withQueues(b.Rows[:min(len(b.Rows), maxOverviewQueues)])
}

// Rest returns a copy of the dashboard with only the collapsed queues, or nil if there are none.
func (b *dashboard) Rest() *dashboard {
	if len(b.Rows) <= maxOverviewQueues {
		return nil
	}
	return b.withQueues(b.Rows[maxOverviewQueues:])
}

func (b *dashboard) withQueues(queues []queueRow) *dashboard {
	other := *b
	other.Rows = queues
	return &other
}

// StaleSince returns when the cached numbers of retries and timers were counted, if that was at
// least a minute ago. Otherwise it returns the zero time.
func (b *dashboard) StaleSince() (at time.Time) {
	if b.Journal != nil {
		at = b.Journal.At
	}
	if b.TimerSummary != nil && (at.IsZero() || b.TimerSummary.countedAt.Before(at)) {
		at = b.TimerSummary.countedAt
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
		return "up " + humanize.Number(change) + period
	case change < 0:
		return "down " + humanize.Number(-change) + period
	}
	return "no change" + period
}

// maxTroubledQueues limits the alerts about queues at the top of the overview.
const maxTroubledQueues = 3

func (b *dashboard) MostTroubled() []queueRow {
	all := b.Troubled()
	return newQueueRows(all[:min(len(all), maxTroubledQueues)])
}

// A queueRow is a row of the table of queues.
type queueRow struct {
	overview.Queue
	Name string
	ID   string // HTML id of the row, by which a renewal finds it
}

func newQueueRows(queues []overview.Queue) (rows []queueRow) {
	for _, q := range queues {
		rows = append(rows, queueRow{q, q.Queue, "q" + strconv.FormatUint(overview.Hash(nil, q.Queue), 36)})
	}
	return rows
}

func (q queueRow) Link() template.URL { return pageURL("queue", "name", q.Name) }

func (q queueRow) FailedLink() template.URL {
	return pageURL("messages", "queue", ladder.FailedQueue(q.Name))
}

func (q queueRow) Sparkline() (line sparkline) {
	if q.Stats != nil {
		for _, n := range q.Stats.Lengths {
			line = append(line, int(n))
		}
	}
	return line
}

// backlogChart returns a chart of the queues' total length.
func backlogChart(queues []overview.Queue, now time.Time, p period) chart {
	p = p.ForBacklogs()
	c := newChart("Backlog in the last "+p.Title, p.edges(now), series{"ready or in a handler", "main"})
	c.IsGauge = true
	for _, q := range queues {
		if q.Stats == nil {
			continue
		}
		for i, b := range c.Bars {
			// Use the sample at the end of the bar. Clamp the index, because the statistics can end
			// before the last bar.
			end := b.From.Add(p.barLength)
			at := int(end.Sub(q.Stats.From) / q.Stats.Step)
			at = max(0, min(at, len(q.Stats.Lengths)-1))
			c.Bars[i].Values[0] += int(q.Stats.Lengths[at])
		}
	}
	return c
}

const maxStatsAge = 20 * time.Second

// backlogStats returns the recent lengths and rates of the consumers' queues and their failed
// queues, by queue name.
func (h *handler) backlogStats(ctx context.Context, report *ops.Report, p period) (map[string]ops.Backlog, error) {
	if report.Queues == nil {
		return nil, nil //nolint:nilnil // the page itself warns that there is no management API
	}
	p = p.ForBacklogs()
	i := slices.Index(periods[:], p)
	return h.statsCaches[i].get(ctx, &h.background, maxStatsAge, func(ctx context.Context) (map[string]ops.Backlog, error) {
		return overview.ReadStats(ctx, h.Operator, report, p.Length)
	})
}
