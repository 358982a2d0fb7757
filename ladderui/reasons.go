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

// reasons is the table that says why messages fail. It joins the journal and the failed queues.
type reasons struct {
	Rows       []*reason
	More       int
	Period     period
	HasJournal bool
	HasFailed  bool // it has the column of failed messages
}

// A reason is a group of one consumer's queue.
type reason struct {
	ID, Why, Queue   string
	Retrying, Failed int
	// Ungrouped is true if the failed queue has messages that were not grouped.
	Ungrouped bool
	Trend     sparkline // failed attempts
	Since     time.Time
	Values    []value

	key          reasonKey
	failedQueue  string
	attempts     int
	hosts, words tally
}

// RetryingLink and FailedLink return the addresses of the group's messages.
func (r *reason) RetryingLink() template.URL {
	return address("retrying", "queue", r.Queue, "group", r.ID)
}

func (r *reason) FailedLink() template.URL {
	return address("messages", "queue", cmp.Or(r.failedQueue, ladder.FailedQueue(r.Queue)), "group", r.ID)
}

// Link returns the address that says most about the group.
func (r *reason) Link(p period) template.URL {
	switch {
	case r.Failed > 0:
		return r.FailedLink()
	case r.Retrying > 0:
		return r.RetryingLink()
	}
	return address("history", "queue", r.Queue, "group", r.ID, "period", p.Name)
}

// A reasonSet has reasons by queue and ID.
type reasonSet map[[2]string]*reason

func (all reasonSet) of(queue, id, why string) *reason {
	r := all[[2]string{queue, id}]
	if r == nil {
		r = &reason{ID: id, Why: shorten(why, 300), Queue: queue}
		all[[2]string{queue, id}] = r
	}
	return r
}

func (all reasonSet) ofJournal(key reasonKey) *reason {
	r := all.of(key.queue, groupID(key.why), key.why)
	r.key = key
	return r
}

// addRetries adds the waiting retries.
func (all reasonSet) addRetries(d *digest) {
	for key, g := range d.waiting {
		r := all.ofJournal(key)
		r.Retrying = g.messages
		r.hosts.merge(g.hosts)
		r.words.merge(g.words)
	}
}

// addAttempts adds the failed attempts of a period, also for groups that have no messages left.
func (all reasonSet) addAttempts(d *digest, p period) {
	known, byKey, from := patterns{}, map[reasonKey]*reason{}, p.edges(d.At)[0]
	for _, f := range d.failures(p) {
		if f.From.Before(from) {
			continue
		}
		key := reasonKey{f.Queue, known.of(f.Cause).why}
		if byKey[key] == nil {
			byKey[key] = all.ofJournal(key)
		}
		byKey[key].attempts += f.Attempts()
	}
}

// addFailed adds the groups of failed queues, under the names of their consumers' queues.
func (all reasonSet) addFailed(failed []grouped, report *ops.Report) {
	owners, ungrouped := map[string]string{}, map[string]bool{}
	for _, q := range report.Queues {
		owners[ladder.FailedQueue(q.Queue)] = q.Queue
	}
	for _, q := range failed {
		owner := cmp.Or(owners[q.Queue.Name], q.Queue.Name)
		ungrouped[owner] = q.Ungrouped()
		for _, g := range q.Groups {
			r := all.of(owner, g.ID, g.Why)
			r.Failed, r.Since, r.failedQueue = g.Messages, g.First, q.Queue.Name
			if r.Retrying > exactMessages {
				r.words = nil // the retries' words were not counted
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

// table returns the n reasons with the most messages. d can be nil.
func (all reasonSet) table(n int, d *digest, p period, keep func(*reason) bool) reasons {
	rows := slices.DeleteFunc(slices.Collect(maps.Values(all)), func(r *reason) bool { return !keep(r) })
	slices.SortFunc(rows, func(a, b *reason) int {
		return cmp.Or(cmp.Compare(b.weight(), a.weight()), cmp.Compare(b.attempts, a.attempts), cmp.Compare(a.Queue, b.Queue), cmp.Compare(a.ID, b.ID))
	})
	t := reasons{Rows: rows[:min(n, len(rows))], More: max(0, len(rows)-n), Period: p, HasJournal: d != nil}
	known := patterns{}
	for _, r := range t.Rows {
		r.Values = frequent(r.hosts, r.words, r.Retrying+r.Failed)
		if d != nil {
			r.addPast(d, p, known)
		}
	}
	return t
}

func (r *reason) weight() int {
	if r.Ungrouped {
		return max(r.Retrying, r.attempts)
	}
	return r.Retrying + r.Failed
}

// addPast adds the trend, and says since when the group and its hosts have been failing.
func (r *reason) addPast(d *digest, p period, known patterns) {
	c := p.chart(d.At, d.failures(p), func(f ops.Failures) bool { return f.Queue == r.key.queue && known.of(f.Cause).why == r.key.why })
	for _, b := range c.Bars {
		r.Trend = append(r.Trend, sum(b.Values))
	}
	since := func(host string, failed time.Time) time.Time {
		if s, ok := d.streaks[streakKey{r.key, host}]; ok && (failed.IsZero() || s.reaches(d.At)) {
			return s.first
		}
		return failed
	}
	r.Since = since("", r.Since)
	for i, v := range r.Values {
		r.Values[i].Since = since(v.Text, v.Since)
	}
}
