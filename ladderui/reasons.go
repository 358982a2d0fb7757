package ladderui

import (
	"cmp"
	"html/template"
	"maps"
	"slices"
	"time"

	"github.com/rabbitladder/ladder"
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

// A reasonRow describes a group: the messages of one queue that failed for the same reason.
type reasonRow struct {
	ID, Label, Queue string
	Retrying, Failed int
	// Ungrouped is true if Failed is unknown, because the failed queue was not fully scanned.
	Ungrouped bool
	Trend     sparkline // failed attempts over time
	Since     time.Time
	Values    []valueCount

	key          reasonKey
	failedQueue  string
	attempts     int
	hosts, words valueCounter
}

func (r *reasonRow) RetryingLink() template.URL {
	return pageURL("retrying", "queue", r.Queue, "group", r.ID)
}

func (r *reasonRow) FailedLink() template.URL {
	return pageURL("messages", "queue", cmp.Or(r.failedQueue, ladder.FailedQueue(r.Queue)), "group", r.ID)
}

// Link returns the URL of the group's failed messages. If there are none, it falls back to the
// group's retries, and then to the group's history.
func (r *reasonRow) Link(p period) template.URL {
	switch {
	case r.Failed > 0:
		return r.FailedLink()
	case r.Retrying > 0:
		return r.RetryingLink()
	}
	return pageURL("history", "queue", r.Queue, "group", r.ID, "period", p.Name)
}

// A reasonSet collects the table's rows, keyed by queue name and group ID.
type reasonSet map[[2]string]*reasonRow

func (all reasonSet) getOrAdd(queue, id, label string) *reasonRow {
	r := all[[2]string{queue, id}]
	if r == nil {
		r = &reasonRow{ID: id, Label: shorten(label, 300), Queue: queue}
		all[[2]string{queue, id}] = r
	}
	return r
}

func (all reasonSet) getOrAddByKey(key reasonKey) *reasonRow {
	r := all.getOrAdd(key.queue, groupID(key.label), key.label)
	r.key = key
	return r
}

func (all reasonSet) addRetries(d *journalSummary) {
	for key, g := range d.retriesByReason {
		r := all.getOrAddByKey(key)
		r.Retrying = g.messages
		r.hosts.merge(g.hosts)
		r.words.merge(g.words)
	}
}

// addAttempts adds the failed attempts of a period, also for groups that have no messages left.
func (all reasonSet) addAttempts(d *journalSummary, p period) {
	known, byKey, from := causeCache{}, map[reasonKey]*reasonRow{}, p.edges(d.At)[0]
	for _, f := range d.failures(p) {
		if f.From.Before(from) {
			continue
		}
		key := reasonKey{f.Queue, known.parse(f.Cause).label}
		if byKey[key] == nil {
			byKey[key] = all.getOrAddByKey(key)
		}
		byKey[key].attempts += f.Attempts()
	}
}

// addFailed adds the groups found in failed queues. Each group is listed under the consumer's queue
// if that queue is known, and otherwise under the failed queue.
func (all reasonSet) addFailed(failed []groupedQueue, report *ops.Report) {
	owners, ungrouped := map[string]string{}, map[string]bool{}
	for _, q := range report.Queues {
		owners[ladder.FailedQueue(q.Queue)] = q.Queue
	}
	for _, q := range failed {
		owner := cmp.Or(owners[q.Queue.Name], q.Queue.Name)
		ungrouped[owner] = q.Ungrouped()
		for _, g := range q.Groups {
			r := all.getOrAdd(owner, g.ID, g.Label)
			r.Failed, r.Since, r.failedQueue = g.Messages, g.First, q.Queue.Name
			if r.Retrying > maxGroupedMessages {
				r.words = nil // word counts are missing for such a large group of retries, so a total would be wrong
			} else {
				r.words.merge(g.words)
			}
			r.hosts.merge(g.hosts)
		}
	}
	for _, r := range all {
		r.Ungrouped = ungrouped[r.Queue]
	}
}

// table returns the n reasons with the most messages. The journal summary can be nil.
func (all reasonSet) table(n int, d *journalSummary, p period, keep func(*reasonRow) bool) reasonTable {
	rows := slices.DeleteFunc(slices.Collect(maps.Values(all)), func(r *reasonRow) bool { return !keep(r) })
	slices.SortFunc(rows, func(a, b *reasonRow) int {
		return cmp.Or(cmp.Compare(b.sortWeight(), a.sortWeight()), cmp.Compare(b.attempts, a.attempts), cmp.Compare(a.Queue, b.Queue), cmp.Compare(a.ID, b.ID))
	})
	t := reasonTable{Rows: rows[:min(n, len(rows))], More: max(0, len(rows)-n), Period: p, HasJournal: d != nil}
	known := causeCache{}
	for _, r := range t.Rows {
		r.Values = mostFrequent(r.hosts, r.words, r.Retrying+r.Failed)
		if d != nil {
			r.addHistory(d, p, known)
		}
	}
	return t
}

func (r *reasonRow) sortWeight() int {
	if r.Ungrouped {
		return max(r.Retrying, r.attempts)
	}
	return r.Retrying + r.Failed
}

// addHistory sets the row's Trend. It also sets Since, the time when the failures began, for the
// row and for each host in its Values.
func (r *reasonRow) addHistory(d *journalSummary, p period, known causeCache) {
	c := p.failureChart(d.At, d.failures(p), func(f ops.Failures) bool { return f.Queue == r.key.queue && known.parse(f.Cause).label == r.key.label })
	for _, b := range c.Bars {
		r.Trend = append(r.Trend, sum(b.Values))
	}
	since := func(host string, failed time.Time) time.Time {
		if s, ok := d.streaks[streakKey{r.key, host}]; ok && (failed.IsZero() || s.isOngoingAt(d.At)) {
			return s.first
		}
		return failed
	}
	r.Since = since("", r.Since)
	for i, v := range r.Values {
		r.Values[i].Since = since(v.Text, v.Since)
	}
}
