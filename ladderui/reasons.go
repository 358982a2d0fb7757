package ladderui

import (
	"cmp"
	"html/template"
	"slices"
	"strconv"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/internal/text/cause"
	"github.com/rabbitladder/ladder/ops"
)

const (
	maxVisibleReasons      = 5 // the overview collapses the other rows
	maxVisibleReasonQueues = 4 // a row collapses its other queues
)

// A reasonTable shows why messages fail. It combines the retries that the journal has recorded with
// the messages in the failed queues.
type reasonTable struct {
	Rows            []*reasonRow
	More            int // number of reasons that are not in Rows
	Period          period
	HasJournal      bool
	HasFailedColumn bool
}

// newReasonTable returns a table of up to n rows, the most urgent first. The arguments d and
// failed are those of [overview.Reasons], and can be nil.
func newReasonTable(all []*overview.Reason, n int, d *overview.Journal, failed map[string][]overview.Group, p period) reasonTable {
	rows := joinReasons(all, p)
	markNewReasons(rows, d, failed, p)
	newReasonsFirst(rows)
	t := reasonTable{
		Rows:       rows[:min(n, len(rows))],
		More:       max(0, len(rows)-n),
		Period:     p,
		HasJournal: d != nil,
	}
	for _, row := range t.Rows {
		row.setLabel()
		if d != nil {
			row.setTrend(d, p)
		}
	}
	return t
}

// First returns the table with the rows that the overview always shows.
func (t reasonTable) First() reasonTable {
	t.Rows = t.Rows[:min(len(t.Rows), maxVisibleReasons)]
	return t
}

// Rest returns the table with the rows that the overview collapses.
func (t reasonTable) Rest() reasonTable {
	t.Rows = t.Rows[len(t.First().Rows):]
	return t
}

// Hidden counts the reasons that are not in First.
func (t reasonTable) Hidden() int { return len(t.Rest().Rows) + t.More }

// A reasonRow is one reason in all the queues that have it.
type reasonRow struct {
	ID, Label        string
	Queues           []*queueReason // in the order of [overview.Reasons]
	Retrying, Failed int
	Ungrouped        bool      // Failed leaves out a queue whose messages were not read
	Since            time.Time // the earliest known start
	IsNew            bool      // the reason began in the table's period, and is not cleared
	Trend            sparkline // failed attempts over time

	urgency        overview.Urgency // of its most urgent queue
	size, attempts int              // for sorting
}

// joinReasons returns a row for each ID, ordered by urgency and then by size. Equal rows keep the
// order of [overview.Reasons].
func joinReasons(all []*overview.Reason, p period) (rows []*reasonRow) {
	byID := map[string]*reasonRow{}
	for _, r := range all {
		if byID[r.ID] == nil {
			byID[r.ID] = &reasonRow{ID: r.ID, urgency: r.Urgency}
			rows = append(rows, byID[r.ID])
		}
		byID[r.ID].add(&queueReason{Reason: r, period: p})
	}
	slices.SortStableFunc(rows, func(a, b *reasonRow) int {
		return cmp.Or(
			cmp.Compare(a.urgency, b.urgency),
			cmp.Compare(b.size, a.size),
			cmp.Compare(b.attempts, a.attempts),
		)
	})
	return rows
}

func (row *reasonRow) add(r *queueReason) {
	row.Queues = append(row.Queues, r)
	row.Retrying += r.Retrying
	row.Failed += r.Failed
	row.attempts += r.Attempts
	row.Ungrouped = row.Ungrouped || r.Ungrouped
	if r.Ungrouped && r.Failed == 0 {
		row.size += max(r.Retrying, r.Attempts) // as overview.Reasons estimates it
	} else {
		row.size += r.Retrying + r.Failed
	}
	isEarlier := !r.Since.IsZero() && r.Since.Before(row.Since)
	if isEarlier || row.Since.IsZero() {
		row.Since = r.Since
	}
}

// markNewReasons sets IsNew for each row that has no failure before the period. Since alone does
// not show that, because it starts again after an hour without failures.
func markNewReasons(rows []*reasonRow, d *overview.Journal, failed map[string][]overview.Group, p period) {
	start := p.start(time.Now())
	isOld := map[string]bool{}
	if d != nil {
		isOld = d.ReasonsBefore(start)
		// A reason from the first hour of a truncated journal may have begun in the deleted notes.
		if reliableFrom := d.From.Add(time.Hour); reliableFrom.After(start) {
			start = reliableFrom
		}
	}
	for _, groups := range failed {
		for _, g := range groups {
			if g.First.Before(start) {
				isOld[g.ID] = true
			}
		}
	}
	// An unknown time is zero, so it counts as too early, here and above.
	beganEarlier := func(r *queueReason) bool { return r.Since.Before(start) }
	for _, row := range rows {
		beganInPeriod := !isOld[row.ID] && !slices.ContainsFunc(row.Queues, beganEarlier)
		row.IsNew = beganInPeriod && row.urgency < overview.JustCleared
	}
}

// newReasonsFirst moves the new rows before the others of the same urgency. The first row, which is
// the largest of the most urgent ones, stays visible.
func newReasonsFirst(rows []*reasonRow) {
	if len(rows) == 0 {
		return
	}
	largest := rows[0]
	age := func(row *reasonRow) int {
		if row.IsNew {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(rows, func(a, b *reasonRow) int {
		return cmp.Or(cmp.Compare(a.urgency, b.urgency), cmp.Compare(age(a), age(b)))
	})
	for i := slices.Index(rows, largest); i >= maxVisibleReasons; i-- {
		rows[i-1], rows[i] = rows[i], rows[i-1]
	}
}

// setLabel keeps what the labels of all queues share, and selects the values that it hides.
func (row *reasonRow) setLabel() {
	row.Label = row.Queues[0].Label
	for _, r := range row.Queues[1:] {
		row.Label = cause.Common(r.Pattern, row.Label, r.Label)
	}
	for _, r := range row.Queues {
		r.ShownValues = overview.ValuesNotIn(row.Label, r.Values)
	}
}

func (row *reasonRow) setTrend(d *overview.Journal, p period) {
	queues := map[string]bool{}
	for _, r := range row.Queues {
		queues[r.Queue] = true
	}
	inGroup := overview.GroupMatcher(row.ID)
	inRow := func(f ops.Failures) bool { return queues[f.Queue] && inGroup(f.Cause) }
	for _, b := range p.failureChart(d.At, d.Failures(p.start(d.At)), inRow).Bars {
		row.Trend = append(row.Trend, sum(b.Values))
	}
}

// OnlyQueue returns the row's queue, or nil if the row has several.
func (row *reasonRow) OnlyQueue() *queueReason {
	if len(row.Queues) > 1 {
		return nil
	}
	return row.Queues[0]
}

func (row *reasonRow) VisibleQueues() []*queueReason {
	return row.Queues[:min(len(row.Queues), maxVisibleReasonQueues)]
}

// FirstWithValues returns the first queue that has values or keys, or nil. A row of
// several queues shows only that queue's values without a click. The row cannot add up the values,
// because each queue lists only its most frequent ones.
func (row *reasonRow) FirstWithValues() *queueReason {
	if len(row.Queues) > maxVisibleReasonQueues {
		return nil // one of many queues would say little about the row
	}
	if i := slices.IndexFunc(row.Queues, (*queueReason).hasValues); i >= 0 {
		return row.Queues[i]
	}
	return nil
}

// HasMore reports whether VisibleQueues and FirstWithValues leave something out.
func (row *reasonRow) HasMore() bool {
	first := row.FirstWithValues()
	hasOtherValues := func(r *queueReason) bool { return r != first && r.hasValues() }
	return len(row.Queues) > maxVisibleReasonQueues || slices.ContainsFunc(row.Queues, hasOtherValues)
}

// RetryingLink returns the URL of the row's retries.
func (row *reasonRow) RetryingLink() template.URL {
	if only := row.OnlyQueue(); only != nil {
		return only.RetryingLink("")
	}
	return pageURL("retrying", "group", row.ID)
}

// Link is like [queueReason.Link]. It returns "" if the row has failed messages and several queues,
// because no page lists the messages of several failed queues.
func (row *reasonRow) Link(p period) template.URL {
	switch only := row.OnlyQueue(); {
	case only != nil:
		return only.Link()
	case row.Failed > 0:
		return ""
	case row.Retrying > 0:
		return row.RetryingLink()
	}
	return pageURL("history", "group", row.ID, "period", p.Name)
}

// A queueReason is the part of a row that is in one queue.
type queueReason struct {
	*overview.Reason
	ShownValues []overview.Value // the Values that the row's label does not show
	period      period
}

func (r *queueReason) hasValues() bool { return len(r.ShownValues)+len(r.Keys) > 0 }

func (r *queueReason) RetryingLink(search string) template.URL {
	return pageURL("retrying", "queue", r.Queue, "group", r.ID, "search", search)
}

func (r *queueReason) FailedLink(search string) template.URL {
	return pageURL("messages", "queue", cmp.Or(r.FailedQueue, ladder.FailedQueue(r.Queue)), "group", r.ID, "search", search)
}

// Link returns the URL of the group's failed messages. If there are none, it falls back to the
// group's retries, and then to the group's history.
func (r *queueReason) Link() template.URL {
	switch {
	case r.Failed > 0:
		return r.FailedLink("")
	case r.Retrying > 0:
		return r.RetryingLink("")
	}
	return pageURL("history", "queue", r.Queue, "group", r.ID, "period", r.period.Name)
}

// ValueLink returns the URL of the list that has most of the messages with this host or word.
func (r *queueReason) ValueLink(v overview.Value) template.URL {
	if 2*v.Failed >= v.Messages {
		return r.FailedLink(v.Text)
	}
	return r.RetryingLink(v.Text)
}

// KeyLink is like ValueLink, but for a customer key.
func (r *queueReason) KeyLink(k overview.Value) template.URL {
	page, queue := "retrying", r.Queue
	if 2*k.Failed >= k.Messages {
		page, queue = "messages", r.FailedQueue
	}
	return pageURL(page, "queue", queue, "group", r.ID, "for-key", strconv.Quote(k.Text))
}
