package ops

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/rabbitladder/ladder/internal/journal"
	"github.com/rabbitladder/ladder/internal/text/cause"
)

// Failures counts the unsuccessful attempts that share a queue, a cause and a period.
type Failures struct {
	// From is when the period begins. It is zero if the counts are not split into periods.
	From  time.Time `json:"from,omitzero"`
	Queue string    `json:"queue"`
	// Cause is the error text that the attempts share; see [Note].Cause.
	Cause string `json:"cause"`
	// Reason is like Cause, but keeps the parts that are the same in all these attempts, such as
	// the only customer who fails.
	Reason string `json:"reason"`
	// Retried, Postponed and Failed count the notes of these kinds.
	Retried   int `json:"retried"`
	Postponed int `json:"postponed"`
	Failed    int `json:"failed"`
	// First and Last are the times of the first and the last attempt.
	First time.Time `json:"first"`
	Last  time.Time `json:"last"`
}

// Attempts returns the sum of the three counts.
func (f Failures) Attempts() int { return f.Retried + f.Postponed + f.Failed }

// Failures counts unsuccessful attempts by period, queue and cause. Periods follow the given time
// zone (UTC if nil), so a period of 24 hours is a calendar day. If period is not positive, all
// attempts fall in one period. The oldest period comes first, and within a period, the row with the
// most attempts. Rows without attempts are omitted.
func (j *Journal) Failures(q Query, period time.Duration, zone *time.Location) []Failures {
	type key struct {
		from         int64
		queue, cause string
	}
	counts := map[key]*Failures{}
	zone = cmp.Or(zone, time.UTC)
	for e := range j.filterEntries(q, j.view.All()) {
		if e.Kind != journal.Retried && e.Kind != journal.Postponed && e.Kind != journal.Failed {
			continue
		}
		at := time.UnixMilli(e.Time)
		from := periodStart(at, period, zone)
		k := key{from.UnixMilli(), e.Queue, e.Cause()}
		f := counts[k]
		if f == nil {
			f = &Failures{From: from, Queue: k.queue, Cause: k.cause, First: at, Last: at}
			counts[k] = f
		}
		f.add(e.Kind, at)
		if f.Reason != f.Cause {
			f.Reason = cause.Common(f.Cause, f.Reason, e.Reason())
		}
	}
	var all []Failures
	for f := range maps.Values(counts) {
		all = append(all, *f)
	}
	slices.SortFunc(all, func(a, b Failures) int {
		return cmp.Or(
			a.From.Compare(b.From),
			cmp.Compare(b.Attempts(), a.Attempts()),
			cmp.Compare(a.Queue, b.Queue),
			cmp.Compare(a.Cause, b.Cause),
		)
	})
	return all
}

func (f *Failures) add(kind journal.Kind, at time.Time) {
	switch kind { //nolint:exhaustive // the others are not counted
	case journal.Retried:
		f.Retried++
	case journal.Postponed:
		f.Postponed++
	case journal.Failed:
		f.Failed++
	}
	if at.Before(f.First) {
		f.First = at
	}
	if at.After(f.Last) {
		f.Last = at
	}
}

func periodStart(t time.Time, period time.Duration, zone *time.Location) time.Time {
	if period <= 0 {
		return time.Time{}
	}
	t = t.In(zone)
	_, seconds := t.Zone()
	offset := time.Duration(seconds) * time.Second
	onClock := t.UTC().Add(offset).Truncate(period)
	if period <= time.Hour {
		return onClock.Add(-offset).In(zone)
	}
	// Let time.Date find the UTC offset, which may have been different when the period began.
	return time.Date(onClock.Year(), onClock.Month(), onClock.Day(), onClock.Hour(), onClock.Minute(), onClock.Second(), 0, zone)
}
