package ladderui

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/internal/text/cause"
	"github.com/rabbitladder/ladder/ops"
)

// A journalSummary holds totals from the journal, the stream in which consumers record failed
// attempts. It is immutable once built.
type journalSummary struct {
	At time.Time
	// Retrying counts the messages that wait for a retry, and Overdue counts those among them whose
	// retry is late. Last is the latest due time of a retry that is not overdue.
	Retrying, Overdue int
	Last              time.Time

	retriesByQueue                 map[string]int
	retriesByReason                map[reasonKey]*retryGroup
	holdBacks                      []ops.Hold
	heldKeysByQueue                map[string]int // includes the keys that consumers have not recorded
	recentFailures, hourlyFailures []ops.Failures // the last hour in 10 s buckets; the whole journal in 1 h buckets
	streaks                        map[streakKey]streak
}

// A reasonKey identifies a group: the messages of one queue that failed for the same reason.
type reasonKey struct{ queue, label string }

// A retryGroup counts the waiting retries of a group.
type retryGroup struct {
	messages     int
	hosts, words valueCounter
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

// readJournal returns the journal as it is now, or nil if the ladder has none.
func (h *handler) readJournal(ctx context.Context) (*ops.Journal, error) {
	// Check that the journal exists, because reading a missing journal makes the broker log an
	// error. Stop checking once the journal is found. Without the management API, the check itself
	// makes the broker log an error if the journal exists.
	if !h.hasJournal.Load() {
		if exists, err := h.Operator.HasJournal(ctx); !exists {
			if err == nil {
				h.journalMissingAt.Store(new(time.Now()))
			}
			return nil, err
		}
	}
	j, err := h.journal.Read(ctx)
	h.hasJournal.Store(!errors.Is(err, ops.ErrNoJournal))
	if errors.Is(err, ops.ErrNoJournal) {
		return nil, nil //nolint:nilnil // a missing journal is not an error
	}
	return j, err
}

// loadJournalSummary reads and summarizes the journal. It returns nil if the ladder has no journal,
// and then does not check again for a minute, because each check can add a line to the broker's
// log.
func (h *handler) loadJournalSummary(ctx context.Context) (*journalSummary, error) {
	if at := h.journalMissingAt.Load(); at != nil && time.Since(*at) < time.Minute && !h.hasJournal.Load() {
		return nil, nil //nolint:nilnil // a missing journal is not an error
	}
	j, err := h.readJournal(ctx)
	if j == nil {
		return nil, err
	}
	return summarizeJournal(j, ops.Query{}, func(ops.Note) {}), nil
}

// summarizeJournal builds a summary, and calls the callback for each waiting retry in order of due
// time. The query filters only the retries, not the counts of failed attempts.
func summarizeJournal(j *ops.Journal, retries ops.Query, each func(ops.Note)) *journalSummary {
	d := &journalSummary{
		At: j.At, retriesByQueue: map[string]int{}, retriesByReason: map[reasonKey]*retryGroup{}, streaks: map[streakKey]streak{}, holdBacks: j.Holds(ops.Query{}),
		recentFailures: j.Failures(ops.Query{Filters: []ops.Filter{{Since: j.At.Add(-time.Hour)}}}, periods[0].barLength, nil),
		hourlyFailures: j.Failures(ops.Query{}, time.Hour, nil),
	}
	var keys []ops.HeldKey
	keys, d.heldKeysByQueue = j.HeldKeys(ops.Query{})
	for _, k := range keys {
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

func (d *journalSummary) addRetry(n ops.Note, p parsedCause) {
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
	if wait := n.Next.Sub(n.Time); wait > time.Hour/2 {
		for _, host := range append([]string{""}, p.hosts...) {
			key := streakKey{reasonKey{n.Queue, p.label}, host}
			d.streaks[key] = streak{maxRetryDelay: max(wait, d.streaks[key].maxRetryDelay)}
		}
	}
	g.hosts.add(p.hosts, 1, time.Time{})
	if len(p.hosts) == 0 && n.Reason != n.Cause && g.messages <= maxGroupedMessages {
		_, words := cause.Of(n.Reason)
		g.words.add(words, 1, time.Time{})
	} else if g.messages > maxGroupedMessages {
		g.words = nil // too many messages to count all words, and partial counts would mislead
	}
}

// findStreaks finds the latest streak of each group and host.
func (d *journalSummary) findStreaks(known causeCache) {
	for _, f := range slices.SortedFunc(slices.Values(d.hourlyFailures), func(a, b ops.Failures) int { return a.First.Compare(b.First) }) {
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

// failures returns the counts of failed attempts, in buckets no longer than the bars of p's chart.
func (d *journalSummary) failures(p period) []ops.Failures {
	if p.barLength < time.Hour {
		return d.recentFailures
	}
	return d.hourlyFailures
}

// A parsedCause is an error text from the journal, split into the hosts of its URLs and the
// remaining text, which labels its group.
type parsedCause struct {
	label string
	hosts []string
}

// A causeCache avoids parsing an error text twice. The journal often repeats the same text.
type causeCache map[string]parsedCause

func (known causeCache) parse(general string) parsedCause {
	p, ok := known[general]
	if !ok {
		p.label, p.hosts = splitCause(general)
		if len(known) < maxGroups {
			known[general] = p
		}
	}
	return p
}
