package ladderui

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/internal/text/cause"
	"github.com/rabbitladder/ladder/ops"
)

// A digest has the sums of the journal. It never changes.
type digest struct {
	At time.Time
	// Retrying counts the waiting retries, of which Overdue should have come. Last is when the last
	// of the others is due.
	Retrying, Overdue int
	Last              time.Time

	byQueue      map[string]int
	waiting      map[reasonKey]*retryGroup
	holds        []ops.Hold
	fine, hourly []ops.Failures // of the last hour, and of all time
	streaks      map[streakKey]streak
}

// A reasonKey names a group of a consumer's queue.
type reasonKey struct{ queue, why string }

// A retryGroup counts the waiting retries of a group.
type retryGroup struct {
	messages     int
	hosts, words tally
}

// A streak is a series of failed attempts. A quiet hour ends it, or more if its retries wait longer.
type streak struct {
	first, last time.Time
	longestWait time.Duration // of the retries that wait now
}

func (s streak) reaches(t time.Time) bool { return t.Sub(s.last) <= max(time.Hour, s.longestWait*3/2) }

type streakKey struct {
	reasonKey
	host string // "" for the whole group
}

// readJournal returns the journal as it is now, or nil if the ladder has none.
func (h *handler) readJournal(ctx context.Context) (*ops.Journal, error) {
	// Reading a missing journal leaves an error in the broker's log. Without the management API, so does
	// looking for one that exists.
	if !h.hasJournal.Load() {
		if exists, err := h.Operator.HasJournal(ctx); !exists {
			if err == nil {
				h.lacksJournal.Store(new(time.Now()))
			}
			return nil, err
		}
	}
	j, err := h.journal.Read(ctx)
	h.hasJournal.Store(!errors.Is(err, ops.ErrNoJournal))
	if errors.Is(err, ops.ErrNoJournal) {
		return nil, nil //nolint:nilnil // see above
	}
	return j, err
}

// loadDigest returns nil if the ladder has no journal. It looks for a new one once a minute, because
// the broker can log the look.
func (h *handler) loadDigest(ctx context.Context) (*digest, error) {
	if at := h.lacksJournal.Load(); at != nil && time.Since(*at) < time.Minute && !h.hasJournal.Load() {
		return nil, nil //nolint:nilnil // see above
	}
	j, err := h.readJournal(ctx)
	if j == nil {
		return nil, err
	}
	return newDigest(j, ops.Query{}, func(ops.Note) {}), nil
}

// newDigest sums up the journal. It calls each with the selected retries, the next one first. The
// query does not limit the failed attempts.
func newDigest(j *ops.Journal, retries ops.Query, each func(ops.Note)) *digest {
	d := &digest{
		At: j.At, byQueue: map[string]int{}, waiting: map[reasonKey]*retryGroup{}, streaks: map[streakKey]streak{}, holds: j.Holds(ops.Query{}),
		fine:   j.Failures(ops.Query{Filters: []ops.Filter{{Since: j.At.Add(-time.Hour)}}}, periods[0].bar, nil),
		hourly: j.Failures(ops.Query{}, time.Hour, nil),
	}
	known := patterns{}
	for n := range j.Retries(retries) {
		d.addRetry(n, known.of(n.Cause))
		each(n)
	}
	d.findStreaks(known)
	return d
}

func (d *digest) addRetry(n ops.Note, p pattern) {
	d.Retrying++
	d.byQueue[n.Queue]++
	if n.Overdue {
		d.Overdue++
	} else {
		d.Last = n.Next
	}
	g := d.waiting[reasonKey{n.Queue, p.why}]
	if g == nil {
		g = &retryGroup{}
		d.waiting[reasonKey{n.Queue, p.why}] = g
	}
	g.messages++
	if wait := n.Next.Sub(n.Time); wait > time.Hour/2 {
		for _, host := range append([]string{""}, p.hosts...) {
			key := streakKey{reasonKey{n.Queue, p.why}, host}
			d.streaks[key] = streak{longestWait: max(wait, d.streaks[key].longestWait)}
		}
	}
	g.hosts.add(p.hosts, 1, time.Time{})
	if len(p.hosts) == 0 && n.Reason != n.Cause && g.messages <= exactMessages {
		_, words := cause.Of(n.Reason)
		g.words.add(words, 1, time.Time{})
	} else if g.messages > exactMessages {
		g.words = nil // counts of a part would be wrong
	}
}

// findStreaks finds the latest streak of each group and host.
func (d *digest) findStreaks(known patterns) {
	for _, f := range slices.SortedFunc(slices.Values(d.hourly), func(a, b ops.Failures) int { return a.First.Compare(b.First) }) {
		p := known.of(f.Cause)
		for _, host := range append([]string{""}, p.hosts...) {
			key := streakKey{reasonKey{f.Queue, p.why}, host}
			s := d.streaks[key]
			if !s.reaches(f.First) {
				s.first = f.First
			}
			if f.Last.After(s.last) {
				s.last = f.Last
			}
			d.streaks[key] = s
		}
	}
}

// failures returns counts that are fine enough for the bars of a period.
func (d *digest) failures(p period) []ops.Failures {
	if p.bar < time.Hour {
		return d.fine
	}
	return d.hourly
}

// A pattern is a cause of the journal, split like the reason of a failed message.
type pattern struct {
	why   string
	hosts []string
}

// patterns has patterns by their cause, because many notes share one.
type patterns map[string]pattern

func (known patterns) of(general string) pattern {
	p, ok := known[general]
	if !ok {
		p.why, p.hosts = withoutHosts(general)
		if len(known) < maxGroups {
			known[general] = p
		}
	}
	return p
}
