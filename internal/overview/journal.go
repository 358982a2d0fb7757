package overview

import (
	"cmp"
	"maps"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/text/cause"
	"github.com/rabbitladder/ladder/ops"
)

// A Journal contains totals from the journal, the stream in which consumers record failed
// attempts. It is immutable once built.
type Journal struct {
	At time.Time
	// From is zero unless the journal has lost its older notes; see [ops.Journal].From.
	From time.Time
	// Retrying counts the messages that wait for a retry, and Overdue counts those among them whose
	// retry is late. Last is the latest due time of a retry that is not overdue.
	Retrying, Overdue int
	Last              time.Time

	retriesByQueue                 map[string]int
	retriesByReason                map[reasonKey]*retryGroup
	holds                          []ops.Hold
	keysByQueue                    map[string][]ops.HeldKey
	heldKeysByQueue                map[string]int // includes the customer keys that consumers have not recorded
	busyByQueue, limitedByQueue    map[string]ops.BusyKeys
	recentFailures, hourlyFailures []ops.Failures // the last hour in 10 s buckets; the whole journal in 1 h buckets
	streaks                        map[streakKey]streak
}

// A reasonKey identifies a group: the messages of one queue that failed for the same reason.
type reasonKey struct{ queue, label string }

// A retryGroup counts the waiting retries of a group.
type retryGroup struct {
	messages           int
	common             string // see [cause.Common]
	hosts, words, keys valueCounter
}

// A streak is a series of failed attempts without a long gap. It ends when there has been no
// failure for an hour, or for 1.5 times maxRetryDelay if that is longer.
type streak struct {
	first, last   time.Time
	maxRetryDelay time.Duration // longest delay among the retries that are waiting now
}

func (s streak) isOngoingAt(t time.Time) bool {
	return t.Sub(s.last) <= max(time.Hour, s.maxRetryDelay*3/2)
}

type streakKey struct {
	reasonKey
	host string // "" for the whole group
}

// SummarizeJournal builds a summary, and calls the callback for each waiting retry in order of due
// time. The query filters only the retries, not the counts of failed attempts.
func SummarizeJournal(j *ops.Journal, retries ops.Query, each func(ops.Note)) *Journal {
	lastHour := ops.Query{Filters: []ops.Filter{{Since: j.At.Add(-time.Hour)}}}
	d := &Journal{
		At:              j.At,
		From:            j.From,
		retriesByQueue:  map[string]int{},
		retriesByReason: map[reasonKey]*retryGroup{},
		streaks:         map[streakKey]streak{},
		holds:           j.Holds(ops.Query{}),
		recentFailures:  j.Failures(lastHour, 10*time.Second, nil),
		hourlyFailures:  j.Failures(ops.Query{}, time.Hour, nil),
		busyByQueue:     j.BusyKeys(ops.Query{}),
		limitedByQueue:  j.LimitedKeys(ops.Query{}),
	}
	var keys []ops.HeldKey
	keys, d.heldKeysByQueue = j.HeldKeys(ops.Query{})
	d.keysByQueue = map[string][]ops.HeldKey{}
	for _, k := range keys {
		d.keysByQueue[k.Queue] = append(d.keysByQueue[k.Queue], k)
		d.heldKeysByQueue[k.Queue]++
	}
	known := causeCache{}
	for n := range j.Retries(retries) {
		d.addRetry(n, known.parse(n.Cause))
		each(n)
	}
	d.findStreaks(known)
	return d
}

func (d *Journal) addRetry(n ops.Note, p parsedCause) {
	d.Retrying++
	d.retriesByQueue[n.Queue]++
	if n.Overdue {
		d.Overdue++
	} else {
		d.Last = n.Next
	}
	g := d.retriesByReason[reasonKey{n.Queue, p.label}]
	if g == nil {
		g = &retryGroup{}
		d.retriesByReason[reasonKey{n.Queue, p.label}] = g
	}
	g.messages++
	g.common = cause.Common(p.label, g.common, n.Reason)
	if wait := n.Next.Sub(n.Time); wait > time.Hour/2 {
		for _, host := range append([]string{""}, p.hosts...) {
			key := streakKey{reasonKey{n.Queue, p.label}, host}
			d.streaks[key] = streak{maxRetryDelay: max(wait, d.streaks[key].maxRetryDelay)}
		}
	}
	if n.HasKey {
		g.keys.add([]string{n.Key}, 1, time.Time{})
	}
	g.hosts.add(p.hosts, 1, time.Time{})
	if len(p.hosts) == 0 && n.Reason != n.Cause && g.messages <= MaxGroupedMessages {
		_, words := cause.Of(n.Reason, n.Key)
		g.words.add(words, 1, time.Time{})
	} else if g.messages > MaxGroupedMessages {
		g.words = nil // too many messages to count all words, and partial counts would mislead
	}
}

// queueNames returns the sorted names of the queues that have waiting retries, busy or limited
// customer keys, or consumers that hold back.
func (d *Journal) queueNames() []string {
	names := slices.AppendSeq(slices.Collect(maps.Keys(d.retriesByQueue)), maps.Keys(d.heldKeysByQueue))
	names = slices.AppendSeq(names, maps.Keys(d.busyByQueue))
	names = slices.AppendSeq(names, maps.Keys(d.limitedByQueue))
	for _, h := range d.holds {
		names = append(names, h.Queue)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// NotedQueues returns the queues of the matching notes, holds, customer keys and actions.
func NotedQueues(j *ops.Journal, q ops.Query) []string {
	queues := map[string]bool{}
	for n := range j.History(q) {
		queues[n.Queue] = true
		if q.Queue != "" {
			break // all other notes have the same queue
		}
	}
	for _, h := range j.Holds(q) {
		queues[h.Queue] = true
	}
	keys, _ := j.HeldKeys(q)
	for _, k := range keys {
		queues[k.Queue] = true
	}
	for queue := range j.BusyKeys(q) {
		queues[queue] = true
	}
	for queue := range j.LimitedKeys(q) {
		queues[queue] = true
	}
	for _, a := range j.Actions(q) {
		if a.Queue != "" && a.Kind != ops.ActionResume { // a resume is noted even for a mistyped name
			queues[strings.TrimSuffix(a.Queue, ladder.FailedQueue(""))] = true
		}
	}
	return slices.Collect(maps.Keys(queues))
}

// findStreaks finds the latest streak of each group and host.
func (d *Journal) findStreaks(known causeCache) {
	oldestFirst := func(a, b ops.Failures) int { return a.First.Compare(b.First) }
	for _, f := range slices.SortedFunc(slices.Values(d.hourlyFailures), oldestFirst) {
		p := known.parse(f.Cause)
		for _, host := range append([]string{""}, p.hosts...) {
			key := streakKey{reasonKey{f.Queue, p.label}, host}
			s := d.streaks[key]
			if !s.isOngoingAt(f.First) {
				s.first = f.First
			}
			if f.Last.After(s.last) {
				s.last = f.Last
			}
			d.streaks[key] = s
		}
	}
}

// Failures returns the counts of failed attempts since a time. They are in buckets of 10 seconds if
// that time is within the last hour, and otherwise in buckets of an hour.
func (d *Journal) Failures(since time.Time) []ops.Failures {
	all := d.hourlyFailures
	if d.At.Sub(since) <= time.Hour {
		all = d.recentFailures
	}
	return all[sort.Search(len(all), func(i int) bool { return !all[i].From.Before(since) }):]
}

// ReasonsBefore returns the IDs of the reasons for which an attempt has failed before a time.
func (d *Journal) ReasonsBefore(t time.Time) map[string]bool {
	ids := map[string]bool{}
	known := causeCache{}
	for _, f := range d.hourlyFailures {
		if f.First.Before(t) {
			ids[known.parse(f.Cause).id] = true
		}
	}
	return ids
}

// A parsedCause is an error text from the journal, split into the hosts of its URLs and the
// remaining text, which labels its group.
type parsedCause struct {
	id, label string
	hosts     []string
}

// A causeCache avoids parsing an error text twice. The journal often repeats the same text.
type causeCache map[string]parsedCause

func (known causeCache) parse(general string) parsedCause {
	p, ok := known[general]
	if !ok {
		p.label, p.hosts = cause.WithoutHosts(general)
		p.label = cmp.Or(p.label, "no reason given")
		p.id = GroupID(p.label)
		if len(known) < MaxGroups {
			known[general] = p
		}
	}
	return p
}

// GroupMatcher returns a function that reports whether the Cause of an [ops.Note] belongs to the
// group with the given ID. All causes match an empty ID.
func GroupMatcher(id string) func(cause string) bool {
	known := causeCache{}
	return func(cause string) bool { return id == "" || known.parse(cause).id == id }
}
