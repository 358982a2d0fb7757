package timertest

import (
	"bytes"
	"cmp"
	"context"
	"iter"
	"maps"
	"slices"
	"sort"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/rabbitladder/ladder/timer"
	"github.com/rabbitladder/ladder/timer/internal/storage"
)

func (m *memory) CountPrefix(ctx context.Context, _ timer.DB, destination, prefix string) (int, error) {
	return withLock(ctx, m, func() (int, error) { return len(m.timersWithPrefix(destination, prefix)), nil })
}

func (m *memory) TimerPage(ctx context.Context, _ timer.DB, destination string, options timer.ListOptions) ([]timer.Entry, error) {
	return withLock(ctx, m, func() ([]timer.Entry, error) {
		entries := []timer.Entry{}
		for r := range page(&m.timers, destination, options) {
			entries = append(entries, r.entry())
		}
		return entries, nil
	})
}

func (r *row) entry() timer.Entry {
	deadline, _ := storage.ParseDeadline(r.headers[storage.HeaderDeadline]) // package timer has written it
	return timer.Entry{
		Key:        r.key,
		MessageID:  r.id,
		Due:        r.due,
		Deadline:   deadline,
		Attempts:   r.attempts,
		Error:      r.lastError,
		Unsendable: r.unsendable,
	}
}

func (m *memory) SchedulePage(ctx context.Context, _ timer.DB, destination string, options timer.ListOptions) ([]timer.ScheduleEntry, time.Time, error) {
	entries, err := withLock(ctx, m, func() ([]timer.ScheduleEntry, error) {
		entries := []timer.ScheduleEntry{}
		for r := range page(&m.schedules, destination, options) {
			s := r.schedule
			entries = append(entries, timer.ScheduleEntry{
				Key:      r.key,
				Cron:     s.cron,
				Zone:     s.zone,
				SkipLate: s.skipLate,
				Paused:   s.paused,
				Next:     []time.Time{r.due},
			})
		}
		return entries, nil
	})
	return entries, dbNow(), err
}

// page returns the rows that the options select. Rows with the same key stay on one page.
func page(x *index, destination string, o timer.ListOptions) iter.Seq[*row] {
	return func(yield func(*row) bool) {
		var n int
		var last string
		for r := range withPrefix(x, destination, o.Prefix, o.After) {
			if n >= o.Limit && r.key != last {
				return
			}
			if r.key == o.After || !containsFold(r.key, o.Contains) {
				continue
			}
			if o.Unsendable && !r.unsendable {
				continue
			}
			if o.Stopped && !r.schedule.paused && time.Since(r.due) <= time.Minute {
				continue
			}
			n++
			last = r.key
			if !yield(r) {
				return
			}
		}
	}
}

// containsFold reports whether key contains text in any letter case. As in the PostgreSQL store, an
// ASCII text matches only ASCII characters: "k" does not match the Kelvin sign.
func containsFold(key, text string) bool {
	ascii := utf8.RuneCountInString(text) == len(text)
	fold := func(r rune) rune {
		if ascii && r >= utf8.RuneSelf {
			return r
		}
		least := r
		for other := unicode.SimpleFold(r); other != r; other = unicode.SimpleFold(other) {
			least = min(least, other)
		}
		return least
	}
	return text == "" || strings.Contains(strings.Map(fold, key), strings.Map(fold, text))
}

func (m *memory) UsedDestinations(ctx context.Context, _ timer.DB) ([]string, error) {
	const limit = 1000
	return withLock(ctx, m, func() ([]string, error) {
		all := []string{}
		for _, x := range []*index{&m.timers, &m.schedules} {
			for r := x.first(); r != nil; r = nextDestination(x, r.destination) {
				all = append(all, r.destination)
			}
		}
		slices.Sort(all)
		all = slices.Compact(all)
		return all[:min(len(all), limit)], nil
	})
}

func (m *memory) ReadStatus(ctx context.Context, _ timer.DB) (timer.Status, error) {
	return withLock(ctx, m, func() (s timer.Status, _ error) {
		now := dbNow()
		if first := m.queue.first(); first != nil {
			s.Overdue = max(now.Sub(first.due), 0)
		}
		for r := range m.timers.from(new(row)) {
			if r.unsendable {
				s.Unsendable++
			}
		}
		for r := range m.schedules.from(new(row)) {
			if r.schedule.paused && !r.due.After(now) {
				s.Paused++
			}
		}
		return s, nil
	})
}

// nextDestination returns the first row of the next destination in the index, or nil.
func nextDestination(x *index, destination string) *row {
	for r := range x.from(&row{destination: destination + "\x00"}) {
		return r
	}
	return nil
}

func filterByName(x *index, f timer.Filter) (rows []*row) {
	all := x.from(new(row))
	if f.Destination != "" {
		all = withPrefix(x, f.Destination, f.Prefix, "")
	}
	for r := range all {
		if r.matchesName(f) {
			rows = append(rows, r)
		}
	}
	return rows
}

func (r *row) matchesName(f timer.Filter) bool {
	inDestination := f.Destination == "" || r.destination == f.Destination
	return inDestination && strings.HasPrefix(r.key, f.Prefix) && containsFold(r.key, f.Contains)
}

func (r *row) dueBefore(until time.Time) bool { return until.IsZero() || r.due.Before(until) }

// matchesState reports whether a timer meets the conditions of f that matchesName ignores.
func (r *row) matchesState(f timer.Filter) bool {
	if f.Unsendable && !r.unsendable {
		return false
	}
	return !r.due.Before(f.Since) && r.dueBefore(f.Until)
}

func (m *memory) filterTimers(f timer.Filter) []*row {
	return slices.DeleteFunc(filterByName(&m.timers, f), func(r *row) bool { return !r.matchesState(f) })
}

// dueCandidates returns timers in the order of ListDue. They include all that match f and follow
// after. If few timers have the destination and the prefix of f, sorting those timers is cheaper
// than searching for them among all others.
func (m *memory) dueCandidates(f timer.Filter, after *row) iter.Seq[*row] {
	const few = 1000
	if after.due.Before(f.Since) {
		after = &row{due: f.Since}
	}
	if f.Destination == "" {
		return m.timersByDue.from(after)
	}
	var rows []*row
	for r := range withPrefix(&m.timers, f.Destination, f.Prefix, "") {
		if len(rows) == few {
			return m.timersByDue.from(after)
		}
		rows = append(rows, r)
	}
	slices.SortFunc(rows, compareByDue)
	return slices.Values(rows)
}

func compareByDue(a, b *row) int {
	return cmp.Or(
		a.due.Compare(b.due),
		strings.Compare(a.destination, b.destination),
		strings.Compare(a.key, b.key),
		strings.Compare(a.id, b.id),
	)
}

func (m *memory) DuePage(ctx context.Context, _ timer.DB, f timer.Filter, o timer.DueOptions) ([]timer.DueEntry, error) {
	return withLock(ctx, m, func() ([]timer.DueEntry, error) {
		after := &row{due: o.After.Due, destination: o.After.Destination, key: o.After.Key, id: o.After.MessageID}
		entries := []timer.DueEntry{}
		for r := range m.dueCandidates(f, after) {
			if len(entries) == o.Limit || !r.dueBefore(f.Until) {
				break
			}
			if compareByDue(r, after) <= 0 || !r.matchesName(f) || !r.matchesState(f) {
				continue
			}
			e := timer.DueEntry{Destination: r.destination, Entry: r.entry(), Size: len(r.body)}
			if o.BodyBytes > 0 {
				e.ContentType = r.contentType
				e.Headers = maps.Clone(r.headers)
				delete(e.Headers, storage.HeaderDeadline)
				e.Body = bytes.Clone(r.body[:min(len(r.body), o.BodyBytes)])
			}
			entries = append(entries, e)
		}
		return entries, nil
	})
}

func (m *memory) DueCounts(ctx context.Context, _ timer.DB, f timer.Filter, splits []time.Time) ([]int, error) {
	return withLock(ctx, m, func() ([]int, error) {
		counts := make([]int, len(splits)+1)
		for _, r := range m.filterTimers(f) {
			counts[sort.Search(len(splits), func(i int) bool { return r.due.Before(splits[i]) })]++
		}
		return counts, nil
	})
}

func (m *memory) Upcoming(ctx context.Context, _ timer.DB, f timer.Filter, limit int) (storage.Upcoming, error) {
	return withLock(ctx, m, func() (storage.Upcoming, error) {
		rows := filterByName(&m.schedules, f)
		slices.SortFunc(rows, compareByDue)
		u := storage.Upcoming{Total: len(rows), Now: dbNow()}
		for _, r := range rows {
			if s := r.schedule; !s.paused && r.dueBefore(f.Until) && len(u.Active) < limit {
				u.Active = append(u.Active, storage.Schedule{
					Destination: r.destination,
					Key:         r.key,
					Cron:        s.cron,
					Zone:        s.zone,
					Next:        r.due,
				})
			}
		}
		return u, nil
	})
}
