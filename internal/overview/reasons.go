package overview

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/text/cause"
	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

// A Reason describes the messages of one queue that are retried or have failed for the same reason.
type Reason struct {
	ID          string
	Label       string
	Pattern     string // like Label, but without any variable part
	Queue       string
	FailedQueue string
	Retrying    int
	Failed      int
	// Ungrouped is true if Failed is unknown, because the failed queue was not fully scanned.
	Ungrouped bool
	// Attempts counts the failed attempts in the requested period.
	Attempts int
	Since    time.Time
	Urgency  Urgency
	Values   []Value
	// Keys are the customer keys with the most retrying and failed messages. MoreKeys counts the
	// others, up to maxValues.
	Keys     []Value
	MoreKeys int

	key                reasonKey
	common             string // see [cause.Common]
	failed             Group
	hosts, words, keys valueCounter
}

// Reasons says why messages fail, ordered by urgency and then by size. It combines the journal's
// waiting retries, its failed attempts since a time, and the groups of the failed queues. A failed
// queue that could not be grouped has a nil value in the map. The journal can be nil.
func Reasons(d *Journal, since time.Time, failed map[string][]Group, queues []ops.ConsumerQueue) []*Reason {
	all := reasonSet{}
	if d != nil {
		all.addRetries(d)
		all.addAttempts(d.Failures(since))
	}
	all.addFailed(failed, queues)
	for _, r := range all {
		r.Label = cmp.Or(r.common, r.Label)
		r.Values = mostFrequent(r.hosts, r.words, r.Retrying+r.Failed)
		for i, v := range r.Values {
			r.Values[i].Failed = max(r.failed.hosts[v.Text].Messages, r.failed.words[v.Text].Messages)
		}
		r.Keys, r.MoreKeys = mostAffected(r.keys)
		for i, k := range r.Keys {
			r.Keys[i].Failed = r.failed.keys[k.Text].Messages
		}
		r.setUrgency(d)
		if d != nil {
			r.setStart(d)
		}
	}
	return slices.SortedFunc(maps.Values(all), func(a, b *Reason) int {
		return cmp.Or(
			cmp.Compare(a.Urgency, b.Urgency),
			cmp.Compare(b.sortWeight(), a.sortWeight()),
			cmp.Compare(b.Attempts, a.Attempts),
			cmp.Compare(a.Queue, b.Queue),
			cmp.Compare(a.ID, b.ID),
		)
	})
}

// A reasonSet collects reasons, keyed by queue name and group ID.
type reasonSet map[[2]string]*Reason

func (all reasonSet) getOrAdd(queue, id, label string) *Reason {
	r := all[[2]string{queue, id}]
	if r == nil {
		r = &Reason{ID: id, Label: humanize.Shorten(label, maxLabelBytes), Queue: queue}
		all[[2]string{queue, id}] = r
	}
	return r
}

func (all reasonSet) getOrAddByKey(key reasonKey) *Reason {
	r := all.getOrAdd(key.queue, GroupID(key.label), key.label)
	r.key = key
	r.Pattern = key.label
	return r
}

func (all reasonSet) addRetries(d *Journal) {
	for key, g := range d.retriesByReason {
		r := all.getOrAddByKey(key)
		r.Retrying = g.messages
		r.common = g.common
		r.hosts.merge(g.hosts)
		r.keys.merge(g.keys)
		r.words.merge(g.words)
	}
}

// addAttempts adds the failed attempts of a period, also for groups that have no messages left.
func (all reasonSet) addAttempts(failures []ops.Failures) {
	known := causeCache{}
	byKey := map[reasonKey]*Reason{}
	for _, f := range failures {
		key := reasonKey{f.Queue, known.parse(f.Cause).label}
		if byKey[key] == nil {
			byKey[key] = all.getOrAddByKey(key)
		}
		byKey[key].Attempts += f.Attempts()
		byKey[key].common = cause.Common(key.label, byKey[key].common, f.Reason)
	}
}

// addFailed adds the groups found in failed queues. Each group is listed under the consumer's queue
// if the broker or the journal knows that queue, and otherwise under the failed queue.
func (all reasonSet) addFailed(failed map[string][]Group, queues []ops.ConsumerQueue) {
	owners := map[string]string{}
	for _, r := range all { // the journal also knows deleted queues
		owners[ladder.FailedQueue(r.Queue)] = r.Queue
	}
	for _, q := range queues {
		owners[ladder.FailedQueue(q.Queue)] = q.Queue
	}
	ungrouped := map[string]bool{}
	for name, groups := range failed {
		owner := cmp.Or(owners[name], name)
		ungrouped[owner] = groups == nil
		for _, g := range groups {
			r := all.getOrAdd(owner, g.ID, g.Label)
			r.Failed = g.Messages
			r.Since = g.First
			r.FailedQueue = name
			r.failed = g
			r.Pattern = g.pattern
			r.common = cause.Common(r.Pattern, r.common, g.common)
			if r.Retrying > MaxGroupedMessages {
				r.words = nil // word counts are missing for such a large group of retries, so a total would be wrong
			} else {
				r.words.merge(g.words)
			}
			r.hosts.merge(g.hosts)
			r.keys.merge(g.keys)
		}
	}
	for _, r := range all {
		r.Ungrouped = ungrouped[r.Queue]
	}
}

func (r *Reason) sortWeight() int {
	if r.Ungrouped {
		return max(r.Retrying, r.Attempts)
	}
	return r.Retrying + r.Failed
}

// setStart sets the time when the failures began, for the reason and for each host in its Values.
func (r *Reason) setStart(d *Journal) {
	since := func(host string, failed time.Time) time.Time {
		s, hasStreak := d.streaks[streakKey{r.key, host}]
		if hasStreak && (failed.IsZero() || s.isOngoingAt(d.At)) {
			return s.first
		}
		return failed
	}
	r.Since = since("", r.Since)
	for i, v := range r.Values {
		r.Values[i].Since = since(v.Text, v.Since)
	}
}
