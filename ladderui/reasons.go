package ladderui

import (
	"cmp"
	"html/template"
	"strconv"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/overview"
	"github.com/rabbitladder/ladder/ops"
)

// A reasonTable shows why messages fail. It combines the retries that the journal has recorded with
// the messages in the failed queues.
type reasonTable struct {
	Rows            []*reasonRow
	More            int
	Period          period
	HasJournal      bool
	HasFailedColumn bool
}

type reasonRow struct {
	*overview.Reason
	Trend sparkline // failed attempts over time
}

// newReasonTable returns a table of the first n reasons. The journal can be nil.
func newReasonTable(all []*overview.Reason, n int, d *overview.Journal, p period) reasonTable {
	t := reasonTable{More: max(0, len(all)-n), Period: p, HasJournal: d != nil}
	for _, r := range all[:min(n, len(all))] {
		row := &reasonRow{Reason: r}
		inGroup := overview.GroupMatcher(r.ID)
		if d != nil {
			failures := d.Failures(p.start(d.At))
			matchesReason := func(f ops.Failures) bool { return f.Queue == r.Queue && inGroup(f.Cause) }
			c := p.failureChart(d.At, failures, matchesReason)
			for _, b := range c.Bars {
				row.Trend = append(row.Trend, sum(b.Values))
			}
		}
		t.Rows = append(t.Rows, row)
	}
	return t
}

func (r *reasonRow) RetryingLink(search string) template.URL {
	return pageURL("retrying", "queue", r.Queue, "group", r.ID, "search", search)
}

func (r *reasonRow) FailedLink(search string) template.URL {
	return pageURL("messages", "queue", cmp.Or(r.FailedQueue, ladder.FailedQueue(r.Queue)), "group", r.ID, "search", search)
}

// Link returns the URL of the group's failed messages. If there are none, it falls back to the
// group's retries, and then to the group's history.
func (r *reasonRow) Link(p period) template.URL {
	switch {
	case r.Failed > 0:
		return r.FailedLink("")
	case r.Retrying > 0:
		return r.RetryingLink("")
	}
	return pageURL("history", "queue", r.Queue, "group", r.ID, "period", p.Name)
}

func (r *reasonRow) ShownValues() []overview.Value { return overview.ValuesNotIn(r.Label, r.Values) }

// ValueLink returns the URL of the list that has most of the messages with this host or word.
func (r *reasonRow) ValueLink(v overview.Value) template.URL {
	if 2*v.Failed >= v.Messages {
		return r.FailedLink(v.Text)
	}
	return r.RetryingLink(v.Text)
}

// KeyLink is like ValueLink, but for a customer key.
func (r *reasonRow) KeyLink(k overview.Value) template.URL {
	page, queue := "retrying", r.Queue
	if 2*k.Failed >= k.Messages {
		page, queue = "messages", r.FailedQueue
	}
	return pageURL(page, "queue", queue, "group", r.ID, "for-key", strconv.Quote(k.Text))
}
